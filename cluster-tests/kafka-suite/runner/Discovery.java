package runner;

import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.ConditionEvaluationResult;
import org.junit.jupiter.api.extension.ExecutionCondition;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.platform.engine.DiscoverySelector;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.UniqueId;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** Lists test invocations. JUnit knows a template's only once it runs, so this runs the templates and disables each invocation. */
public final class Discovery implements ExecutionCondition {
    private static final String DRY_RUN = "imprint.dry-run";

    @Override
    public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext context) {
        var type = UniqueId.parse(context.getUniqueId()).getLastSegment().getType();
        var isTest = type.equals("method") || type.equals("test-template-invocation");
        return isTest && context.getConfigurationParameter(DRY_RUN).isPresent()
                ? ConditionEvaluationResult.disabled(DRY_RUN)
                : ConditionEvaluationResult.enabled(null);
    }

    /** The selected tests by name. A template that fails to list its invocations is one test. */
    static Map<String, TestIdentifier> find(Selector selector) {
        var tests = new TreeMap<String, TestIdentifier>();
        PostDiscoveryFilter filter = test -> FilterResult.includedIf(
                test.getSource().orElse(null) instanceof MethodSource method && isSelected(selector, method));
        var request = request(DiscoverySelectors.selectClass(selector.className())).filters(filter);
        LauncherFactory.create().execute(request.configurationParameter(DRY_RUN, "true").build(), new TestExecutionListener() {
            @Override
            public void executionSkipped(TestIdentifier test, String reason) {
                if (reason.equals(DRY_RUN)) {
                    tests.put(name(test), test);
                }
            }

            @Override
            public void executionFinished(TestIdentifier test, TestExecutionResult result) {
                result.getThrowable().ifPresent(error -> {
                    if (test.getSource().orElse(null) instanceof MethodSource) {
                        tests.put(name(test), test);
                    } else {
                        error.printStackTrace();
                    }
                });
            }
        });
        return tests;
    }

    static LauncherDiscoveryRequestBuilder request(DiscoverySelector selector) {
        return LauncherDiscoveryRequestBuilder.request()
                .selectors(selector)
                .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                .configurationParameter("junit.jupiter.execution.timeout.mode", "disabled");
    }

    static MethodSource method(TestIdentifier test) {
        return (MethodSource) test.getSource().orElseThrow();
    }

    /** The tools' classes also have unit tests, which use no cluster. */
    private static boolean isSelected(Selector selector, MethodSource method) {
        var isUnitTest = selector.suite() == Suite.TOOLS && Stream.of(method.getJavaMethod().getAnnotations())
                .noneMatch(annotation -> annotation.annotationType().getSimpleName().startsWith("Cluster"));
        return !isUnitTest && method.getMethodName().matches(selector.methods());
    }

    private static String name(TestIdentifier test) {
        var last = test.getUniqueIdObject().getLastSegment().getValue();
        return method(test).getJavaClass().getSimpleName() + "." + method(test).getMethodName() + (last.startsWith("#") ? last : "");
    }
}
