package runner;

import java.util.List;
import java.util.stream.Stream;

/** Selects the methods of one class that match a regular expression. */
record Selector(String className, String methods) {
    /** Each argument is a suite or {@code CLASS[.REGEX]}. None selects every suite. */
    static List<Selector> parse(String[] arguments) {
        var texts = arguments.length == 0 ? Stream.of(Suite.values()).map(Suite::toString) : Stream.of(arguments);
        return texts.flatMap(Selector::expand).toList();
    }

    static boolean anyMatches(List<Selector> selectors, String test) {
        return selectors.stream().anyMatch(selector -> selector.matches(test));
    }

    boolean matches(String test) {
        return test.replaceFirst("#\\d+$", "").matches(simpleName() + "\\.(" + methods + ")");
    }

    Suite suite() {
        return Suite.of(simpleName());
    }

    @Override
    public String toString() {
        return simpleName() + "." + methods;
    }

    private String simpleName() {
        return className.substring(className.lastIndexOf('.') + 1);
    }

    private static Stream<Selector> expand(String text) {
        for (var suite : Suite.values()) {
            if (suite.toString().equals(text)) {
                return suite.classes.stream().map(name -> new Selector(name, ".*"));
            }
        }
        var parts = text.split("\\.", 2);
        return Suite.of(text).classes.stream()
                .filter(name -> name.endsWith("." + parts[0]))
                .map(name -> new Selector(name, parts.length == 2 ? parts[1] : ".*"));
    }
}
