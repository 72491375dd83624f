package runner;

import fixture.ApiVersions;
import fixture.ToolProcess;
import java.io.IOException;
import java.io.PrintStream;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import org.junit.platform.launcher.TestIdentifier;

/** {@code Run SELECTOR...}: runs the selected tests that are in this Kafka version's jars, and saves their results. */
final class Run {
    /** More unlisted failures than this are no matter of timing, and would take long one by one. */
    private static final int MAX_RETRIES = 20;

    private final PrintStream console = System.out;
    private final Map<String, TestIdentifier> tests = new HashMap<>();
    private final Results results = new Results();
    private final NotPassed list = new NotPassed();

    private Run() throws IOException {}

    public static void main(String[] args) {
        var errors = System.err;
        var status = 0;
        try {
            var version = System.getProperty("kafka");
            var selectors = Selector.parse(args).stream().filter(each -> each.suite().kafkaVersion.equals(version)).toList();
            if (!selectors.isEmpty()) {
                new Run().run(selectors);
            }
        } catch (Throwable error) {
            error.printStackTrace(errors);
            status = 1;
        }
        // Tests leave threads and shutdown hooks that never end.
        Runtime.getRuntime().halt(status);
    }

    private void run(List<Selector> selectors) throws Exception {
        if (!Boolean.getBoolean("resume")) {
            results.plan(selectors, Set.of());
        }
        ApiVersions.learn(Results.DIRECTORY.resolve("first-node"));
        selectors.forEach(selector -> tests.putAll(Discovery.find(selector)));
        results.plan(selectors, tests.keySet());
        ToolProcess.install();
        var pending = results.of(selectors).stream().filter(result -> result.outcome() == Result.Outcome.NOT_RUN);
        var unlisted = runSideBySide(pending.map(Result::test).filter(test -> !list.skips(test)).toList()).stream()
                .filter(result -> !result.passed() && !list.has(result.test(), NotPassed.Kind.FAILS))
                .toList();
        if (Boolean.getBoolean("retry") && unlisted.size() <= MAX_RETRIES) {
            retryAlone(unlisted);
        }
    }

    /** A fixed shuffle mixes tests that mostly wait with those that start large clusters. */
    private List<Result> runSideBySide(List<String> names) throws InterruptedException, ExecutionException {
        var tasks = new ArrayList<Callable<Result>>();
        names.forEach(name -> tasks.add(() -> save(attempt(name, "logs"))));
        Collections.shuffle(tasks, new Random(0));
        console.println("running " + names.size() + " tests");
        var finished = new ArrayList<Result>();
        for (var task : Executors.newFixedThreadPool(Integer.getInteger("jobs")).invokeAll(tasks)) {
            finished.add(task.get());
        }
        return finished;
    }

    private void retryAlone(List<Result> failures) throws IOException, InterruptedException {
        for (var first : failures) {
            console.println("retrying " + first.test() + " alone");
            var second = attempt(first.test(), "retry-logs");
            save(second.passed() ? new Result(first.test(), Result.Outcome.PASSED_ALONE, second.seconds(), first.message()) : second);
        }
    }

    private Result attempt(String name, String logs) throws IOException, InterruptedException {
        return Attempt.run(name, tests.get(name), Results.DIRECTORY.resolve(logs).resolve(name));
    }

    private Result save(Result result) throws IOException {
        results.put(result);
        console.println(result);
        return result;
    }
}
