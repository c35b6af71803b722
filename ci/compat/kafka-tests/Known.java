import java.io.IOException;
import java.nio.file.*;
import java.util.*;

/** The file `known`: tests that fail because of an intended difference, each with its row in docs/guide/protocol.md. */
class Known {
    /** `text` is a part of the expected failure, so that the entry can't hide another failure of the same test. */
    record Entry(int line, String test, String text) {}

    final List<Entry> entries = new ArrayList<>();

    Known() {}

    Known(Path file, Path protocol) throws IOException {
        List<String> lines = Files.readAllLines(file), rows = Files.readAllLines(protocol);
        boolean hasRow = false;
        for (int number = 1; number <= lines.size(); number++) {
            String line = lines.get(number - 1), place = file + ":" + number + ": ";
            if (line.isBlank() || line.startsWith("#")) continue;
            if (line.startsWith("|")) {
                hasRow = rows.stream().filter(row -> row.startsWith(line)).count() == 1;
                if (!hasRow) throw new IOException(place + "exactly one row of " + protocol + " must begin like this");
                continue;
            }
            String[] parts = line.strip().split(" +", 2);
            if (!hasRow || parts.length != 2) throw new IOException(place + "an entry needs a row and a text");
            entries.add(new Entry(number, parts[0], parts[1]));
        }
    }

    /** Known FILE PROTOCOL: checks the file, and prints the line number of each entry. */
    public static void main(String[] args) throws IOException {
        new Known(Path.of(args[0]), Path.of(args[1])).entries.forEach(entry -> System.out.println(entry.line));
    }

    List<Entry> of(String test) {
        return entries.stream()
                .filter(entry -> test.equals(entry.test) || test.startsWith(entry.test + "#"))
                .toList();
    }
}
