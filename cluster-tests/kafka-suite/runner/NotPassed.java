package runner;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Stream;

/** The list of tests that do not pass. The file's header describes its format. */
final class NotPassed {
    private static final Path FILE = Path.of(System.getProperty("list"));
    private static final String UNEXPLAINED = "? ";

    enum Kind { FAILS, NOT_APPLICABLE, LEFT_OUT }

    record Entry(String test, Kind kind, String cause) {
        boolean hasCause() {
            return !cause.isBlank() && !cause.startsWith(UNEXPLAINED);
        }
    }

    private final List<String> header = new ArrayList<>();
    private final Map<String, Entry> byTest = new TreeMap<>();

    NotPassed() throws IOException {
        for (var line : Files.readAllLines(FILE)) {
            var fields = line.split("\t", 3);
            if (line.startsWith("#")) {
                header.add(line);
            } else if (fields.length < 3 || byTest.containsKey(fields[0])) {
                throw new IOException(FILE + " has an incomplete or repeated entry: " + line);
            } else {
                // No selector would match an entry of an unknown class, so this refuses one.
                Suite.of(fields[0]);
                byTest.put(fields[0], new Entry(fields[0], Kind.valueOf(fields[1]), fields[2]));
            }
        }
    }

    boolean has(String test, Kind kind) {
        return byTest.containsKey(test) && byTest.get(test).kind() == kind;
    }

    boolean skips(String test) {
        return has(test, Kind.NOT_APPLICABLE) || has(test, Kind.LEFT_OUT);
    }

    List<Entry> of(List<Selector> selectors) {
        return byTest.values().stream().filter(entry -> Selector.anyMatches(selectors, entry.test())).toList();
    }

    /** Removes the tests that passed, and adds new failures with their message in place of a cause. */
    void update(List<Result> results) throws IOException {
        for (var result : results) {
            if (result.passed()) {
                byTest.remove(result.test());
            } else if (result.outcome() == Result.Outcome.FAILED) {
                byTest.putIfAbsent(result.test(), new Entry(result.test(), Kind.FAILS, UNEXPLAINED + result.message()));
            }
        }
        var lines = byTest.values().stream().map(entry -> entry.test() + "\t" + entry.kind() + "\t" + entry.cause());
        Files.write(FILE, Stream.concat(header.stream(), lines).toList());
    }
}
