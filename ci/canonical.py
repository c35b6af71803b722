"""The code of a Rust or Python file without its comments and formatting, for the digests of proofs.py.

A missed change would make a proof false, while a needless one only repeats a step. So whatever is in doubt counts, such
as the order of imports, the braces that rustfmt puts around a long closure, and every byte of other languages.
"""

import ast
import dataclasses
import re

RUST_TOKEN = re.compile(r"""\s*(
    //[^\n]* | /\*
  | [bc]?r(\#*)".*?"\2 | [bc]?"(?:[^"\\]|\\.)*"
  | b?'(?:[^'\\]|\\.[^']*)'
  | \d\w*(?:\.\d\w*|\.(?![.\w]))?
  | '?(?:r\#)?\w+
  | \.\.[.=]? | :: | -> | => | && | \|\| | (?:<<|>>|[-+*/%^&|<>=!])=?
  | \S
)""", re.VERBOSE | re.DOTALL)
COMMENT_EDGE = re.compile(r"/\*|\*/")
DOC_COMMENT = re.compile(r"//!|///(?!/)|/\*!|/\*\*(?![*/])")
# clap turns doc comments into help.
CLAP = re.compile(r"\bclap\b|\bderive\s*\([^)]*\b(?:Parser|Args|Subcommand|ValueEnum)\b")
# After these words, a parenthesis begins no list of arguments.
KEYWORDS = set("as become box break const dyn else for if impl in let match move mut pub ref return static unsafe where "
               "while yield".split())
# Any other macro may give a meaning to a trailing comma or a doc comment.
PLAIN_MACROS = set("assert assert_eq assert_ne concat debug eprintln error format info matches panic println "
                   "unreachable vec warn write writeln".split())


@dataclasses.dataclass
class Group:
    """What is known about the tokens since an opening bracket."""

    is_in_macro: bool = False
    # Whether the group may be a tuple of one element, which differs from `(x)` only by its comma.
    may_be_single: bool = False
    # Whether a comma may belong to generic arguments or to the parameters of a closure.
    has_inner_list: bool = False


def rust_tokens(text):
    """Yields comments too."""
    at = 0
    while found := RUST_TOKEN.match(text, at):
        at, depth = found.end(), found[1] == "/*"
        while depth:
            if not (edge := COMMENT_EDGE.search(text, at)):
                raise SyntaxError("a comment has no end")
            at, depth = edge.end(), depth + (1 if edge[0] == "/*" else -1)
        yield text[found.start(1):at]


def is_name(token):
    return token.removeprefix("r#").isidentifier() and token not in KEYWORDS


def rust(text):
    kept, groups, has_help = [""] * 3, [Group()], CLAP.search(text)
    for token in rust_tokens(text):
        group, last = groups[-1], kept[-1]
        if token.startswith(("//", "/*")) and not ((has_help or group.is_in_macro) and DOC_COMMENT.match(token)):
            continue
        if token in (")", "]", "}"):
            if len(groups) == 1:
                raise SyntaxError("a bracket has no beginning")
            groups.pop()
            if last == "," and not group.is_in_macro and not group.may_be_single:
                kept.pop()
        elif group.may_be_single and not group.has_inner_list:
            # A second element, or a parameter with its type, shows that the group is a list.
            group.may_be_single = not (last == "," or token == ":" and is_name(last))
            group.has_inner_list = token in ("<", "<<", "|", "||")
        if token in ("(", "[", "{"):
            is_macro = last == "!" and is_name(kept[-2])
            is_in_macro = group.is_in_macro or kept[-3] == "macro_rules" or is_macro and kept[-2] not in PLAIN_MACROS
            groups.append(Group(is_in_macro, may_be_single=token == "(" and not is_macro and not is_name(last)))
        kept.append(token)
    return kept


def python_tree(node):
    """Unlike `ast.dump`, this leaves out empty fields, which each version of Python adds to."""
    if isinstance(node, list):
        return [python_tree(it) for it in node]
    if not isinstance(node, ast.AST):
        return node
    return type(node).__name__, [(name, python_tree(it)) for name, it in ast.iter_fields(node) if it not in (None, [])]


def python(content):
    """A docstring counts if the file reads it."""
    tree = ast.parse(content)
    nodes = list(ast.walk(tree))
    if not any(isinstance(it, ast.Attribute) and it.attr == "__doc__" for it in nodes):
        owners = [it for it in nodes if isinstance(it, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef))]
        if not any(isinstance(it, ast.Name) and it.id == "__doc__" for it in nodes):
            owners.append(tree)
        for owner in owners:
            if ast.get_docstring(owner) is not None:
                del owner.body[0]
    return re.match(rb"(#!.*)?", content)[0], python_tree(tree)


def code(name, content):
    """Returns bytes that differ whenever the meaning of the file's content does."""
    try:
        if name.endswith(".rs"):
            return ascii(rust(content.decode())).encode()
        if name.endswith(".py") or re.match(rb"#!.*python", content):
            return ascii(python(content)).encode()
    except (SyntaxError, ValueError):
        pass
    return content
