package runner;

import java.io.IOException;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Stream;

/** {@code Report SELECTOR...}: prints the counts of the saved results, and fails unless they agree with the list. */
record Report(List<Selector> selectors, List<Result> results, NotPassed list) {
    public static void main(String[] args) throws IOException {
        var selectors = Selector.parse(args);
        var report = new Report(selectors, new Results().of(selectors), new NotPassed());
        if (Boolean.getBoolean("update")) {
            report.list.update(report.results);
        }
        report.printCounts();
        var problems = Stream.of(report.unexpectedResults(), report.faultyEntries(), report.emptySelections())
                .flatMap(List::stream)
                .toList();
        problems.forEach(System.out::println);
        System.out.printf("%d passed, %d failed%n", count(report.results, Result::passed), problems.size());
        System.exit(problems.isEmpty() ? 0 : 1);
    }

    private void printCounts() {
        System.out.println("\n| suite | pass | fail | not applicable | left out |\n|---|---:|---:|---:|---:|");
        var others = EnumSet.complementOf(EnumSet.of(Suite.AUTHORIZER));
        others.forEach(suite -> printRow(suite.toString(), Set.of(suite)));
        printRow("**together**", others);
        printRow(Suite.AUTHORIZER.toString(), Set.of(Suite.AUTHORIZER));
        System.out.println();
        results.stream()
                .filter(result -> result.outcome() == Result.Outcome.PASSED_ALONE)
                .forEach(result -> System.out.println("passed only when retried alone: " + result.test()));
    }

    private void printRow(String label, Set<Suite> suites) {
        var row = results.stream().filter(result -> suites.contains(Suite.of(result.test()))).toList();
        if (!row.isEmpty()) {
            System.out.printf("| %s | %d | %d | %d | %d |%n", label,
                    count(row, Result::passed),
                    count(row, result -> result.outcome() == Result.Outcome.FAILED && !list.skips(result.test())),
                    count(row, result -> list.has(result.test(), NotPassed.Kind.NOT_APPLICABLE)),
                    count(row, result -> list.has(result.test(), NotPassed.Kind.LEFT_OUT)));
        }
    }

    private List<String> unexpectedResults() {
        var problems = new ArrayList<String>();
        for (var result : results) {
            var isListed = list.skips(result.test()) || list.has(result.test(), NotPassed.Kind.FAILS);
            if (result.passed() && isListed) {
                problems.add("listed, but passes: " + result.test());
            } else if (result.outcome() == Result.Outcome.FAILED && !isListed) {
                problems.add("fails, but is not listed: " + result.test());
            } else if (result.outcome() == Result.Outcome.NOT_RUN && !list.skips(result.test())) {
                problems.add("did not run: " + result.test());
            }
        }
        return problems;
    }

    private List<String> faultyEntries() {
        var problems = new ArrayList<String>();
        for (var entry : list.of(selectors)) {
            if (count(results, result -> result.test().equals(entry.test())) == 0) {
                problems.add("listed, but does not exist: " + entry.test());
            } else if (!entry.hasCause()) {
                problems.add("listed without a cause: " + entry.test());
            }
        }
        return problems;
    }

    private List<String> emptySelections() {
        if (count(results, result -> result.outcome() != Result.Outcome.NOT_RUN) == 0) {
            return List.of("no test ran");
        }
        return selectors.stream()
                .filter(selector -> count(results, result -> selector.matches(result.test())) == 0)
                .map(selector -> "no test matches " + selector)
                .toList();
    }

    private static long count(List<Result> results, Predicate<Result> condition) {
        return results.stream().filter(condition).count();
    }
}
