package runner;

/** A line of the results file. */
record Result(String test, Outcome outcome, long seconds, String message) {
    enum Outcome { NOT_RUN, FAILED, PASSED, PASSED_ALONE }

    static Result parse(String line) {
        var fields = line.split("\t", 4);
        return new Result(fields[1], Outcome.valueOf(fields[0]), Long.parseLong(fields[2]), fields[3]);
    }

    boolean passed() {
        return outcome == Outcome.PASSED || outcome == Outcome.PASSED_ALONE;
    }

    @Override
    public String toString() {
        return outcome + "\t" + test + "\t" + seconds + "\t" + message;
    }
}
