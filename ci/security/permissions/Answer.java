import com.fasterxml.jackson.databind.JsonNode;
import java.util.*;
import java.util.stream.Collectors;

/**
 * What a response says about permissions: the resources that it names, each with the error codes of refusals, and the
 * operations that the client may perform. Refusals of the whole request are under "all".
 */
final class Answer {
    private static final String ALL = "all";
    private static final String CLOSED = "the connection is closed";
    /** Refusals, and errors that would mean that the request was invalid, so that no permission was checked. */
    private static final Set<Integer> SHOWN = Set.of(-1, 29, 30, 31, 35, 42, 53, 64, 65);
    private static final int SOURCE_MAX = 1000;

    private final SortedMap<String, SortedSet<String>> said = new TreeMap<>();
    /** The whole response, for people. */
    private String source = "";

    static Answer nothing() {
        return new Answer();
    }

    static Answer closed() {
        return new Answer().refused(CLOSED, "");
    }

    /** The whole request has this error code, or 0. */
    static Answer all(int code) {
        return code == 0 ? nothing() : nothing().named(ALL, code);
    }

    /** All of these resources have this error code, or 0. */
    static Answer each(Collection<String> names, int code) {
        Answer answer = new Answer();
        names.forEach(name -> answer.named(name, code));
        return answer;
    }

    Answer named(String name, int code) {
        if (code != 0) return refused(name, "" + code);
        said.computeIfAbsent(name, key -> new TreeSet<>());
        return this;
    }

    Answer refused(String name, String why) {
        said.computeIfAbsent(name, key -> new TreeSet<>()).add(why);
        return this;
    }

    Answer operations(String name, int bits) {
        return refused("operations on " + name, "" + bits);
    }

    Answer and(Answer other) {
        other.said.forEach((name, why) -> said.computeIfAbsent(name, key -> new TreeSet<>()).addAll(why));
        return this;
    }

    /** Whether nothing at all is allowed. */
    boolean isRefusal() {
        return !said.isEmpty() && said.values().stream().noneMatch(Set::isEmpty);
    }

    /** Reads a response. `names` has the resources of the test, also by the IDs of topics. */
    static Answer of(JsonNode response, Map<String, String> names) {
        Answer answer = new Answer();
        answer.source = response.toString();
        answer.read(response, ALL, names);
        return answer;
    }

    private void read(JsonNode node, String within, Map<String, String> names) {
        Set<String> known = new TreeSet<>();
        String at = within;
        for (var fields = node.fieldNames(); fields.hasNext();) {
            String field = fields.next();
            String name = field.equals("value") ? null : names.get(node.get(field).textValue());
            if (name == null) continue;
            at = name;
            known.add(field);
            named(name, 0);
        }
        for (var fields = node.fieldNames(); fields.hasNext();) {
            String field = fields.next();
            int value = node.get(field).asInt();
            if (field.endsWith("rrorCode") && SHOWN.contains(value)) {
                // A refusal with both the name and the ID of a topic tells the client one of them.
                String also = known.size() > 1 ? " with name and ID" : "";
                refused(field.startsWith("topicConfig") ? "configs of " + at : at, value + also);
            }
            if (field.endsWith("uthorizedOperations") && value != Integer.MIN_VALUE) operations(at, value);
        }
        for (JsonNode part : node) if (part.isContainerNode()) read(part, at, names);
    }

    String source() {
        return source.substring(0, Math.min(source.length(), SOURCE_MAX));
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Answer answer && answer.said.equals(said);
    }

    @Override
    public int hashCode() {
        return said.hashCode();
    }

    @Override
    public String toString() {
        if (said.isEmpty()) return "no refusal, and no resource";
        return said.entrySet().stream().map(entry -> entry.getKey() + ": " + words(entry.getValue()))
            .collect(Collectors.joining("; "));
    }

    private static String words(Set<String> why) {
        return why.isEmpty() ? "fine" : String.join(", ", why);
    }
}
