package runner;

import fixture.TestScope;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherFactory;

/** One run of a test, on a thread of its own and with a time limit. */
final class Attempt implements TestExecutionListener {
    private static final long LIMIT_SECONDS = Long.getLong("limit");
    /** Time that a test spends waiting for its client's timeouts. It does not count against the limit. */
    private static final Map<String, Integer> WAITING_SECONDS = Map.of("testDescribeConfigsNonexistent", 120);
    /** How many times, a second apart, a late test is interrupted before its thread is abandoned. */
    private static final int INTERRUPTS = 5;

    private final TestIdentifier test;
    private final TestScope scope;
    private volatile boolean hasFinished;

    private Attempt(TestIdentifier test, TestScope scope) {
        this.test = test;
        this.scope = scope;
    }

    /** Only a failed attempt leaves files in {@code logs}. */
    static Result run(String name, TestIdentifier test, Path logs) throws IOException, InterruptedException {
        var start = Instant.now();
        var scope = new TestScope(logs);
        try (scope) {
            new Attempt(test, scope).execute(name);
        }
        var failures = scope.failures().stream().map(Attempt::describe).collect(Collectors.joining(" | "));
        var outcome = failures.isEmpty() ? Result.Outcome.PASSED : Result.Outcome.FAILED;
        return new Result(name, outcome, Duration.between(start, Instant.now()).toSeconds(), failures);
    }

    @Override
    public void executionFinished(TestIdentifier finished, TestExecutionResult result) {
        result.getThrowable().ifPresent(scope::fail);
        hasFinished |= finished.equals(test);
    }

    private void execute(String name) throws InterruptedException {
        var request = Discovery.request(DiscoverySelectors.selectUniqueId(test.getUniqueId())).build();
        var thread = new Thread(() -> {
            scope.enter();
            LauncherFactory.create().execute(request, this);
        }, name);
        thread.start();
        TimeUnit.SECONDS.timedJoin(thread, limitSeconds());
        if (!hasFinished) {
            var late = new TimeoutException("no result within " + limitSeconds() + " s");
            late.setStackTrace(thread.getStackTrace());
            scope.fail(late);
        }
        for (var i = 0; i < INTERRUPTS && thread.isAlive(); i++) {
            thread.interrupt();
            TimeUnit.SECONDS.timedJoin(thread, 1);
        }
    }

    private long limitSeconds() {
        return LIMIT_SECONDS + WAITING_SECONDS.getOrDefault(Discovery.method(test).getMethodName(), 0);
    }

    /** One line with the test's innermost frames and the chain of causes. */
    private static String describe(Throwable failure) {
        var frames = Stream.of(failure.getStackTrace())
                .filter(frame -> frame.getClassName().endsWith("Test"))
                .limit(3)
                .map(frame -> frame.getMethodName() + ":" + frame.getLineNumber());
        var causes = Stream.iterate(failure, Objects::nonNull, Throwable::getCause)
                .map(cause -> cause.getClass().getSimpleName() + ": " + cause.getMessage());
        return (frames.toList() + " " + causes.collect(Collectors.joining(" "))).replaceAll("[\\s\\p{Cntrl}]+", " ");
    }
}
