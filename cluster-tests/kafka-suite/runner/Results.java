package runner;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;

/** The latest result of each test. Each is saved at once, so that a run can be resumed. */
final class Results {
    static final Path DIRECTORY = Path.of(System.getProperty("out"));
    private static final Path FILE = DIRECTORY.resolve("results.tsv");

    private final Map<String, Result> byTest = new TreeMap<>();

    Results() throws IOException {
        if (Files.exists(FILE)) {
            Files.readAllLines(FILE).stream().map(Result::parse).forEach(result -> byTest.put(result.test(), result));
        }
    }

    synchronized List<Result> of(List<Selector> selectors) {
        return byTest.values().stream().filter(result -> Selector.anyMatches(selectors, result.test())).toList();
    }

    /** Makes {@code tests} the only ones that the selectors match. Those without a result have not run. */
    synchronized void plan(List<Selector> selectors, Set<String> tests) throws IOException {
        byTest.keySet().removeIf(test -> !tests.contains(test) && Selector.anyMatches(selectors, test));
        tests.forEach(test -> byTest.putIfAbsent(test, new Result(test, Result.Outcome.NOT_RUN, 0, "")));
        save();
    }

    synchronized void put(Result result) throws IOException {
        byTest.put(result.test(), result);
        save();
    }

    private void save() throws IOException {
        var partial = Files.write(DIRECTORY.resolve("results.partial"), byTest.values().stream().map(Result::toString).toList());
        Files.move(partial, FILE, StandardCopyOption.ATOMIC_MOVE);
    }
}
