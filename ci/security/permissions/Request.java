import org.apache.kafka.common.protocol.ApiKeys;

/**
 * A request, and the rule for who gets which answer.
 *
 * @param about what the request does, if the API's name doesn't tell it
 * @param body see `Body`
 * @param from the lowest version in which it is sent
 * @param idsFrom the lowest version in which topics are named by their IDs
 * @param isHarmless whether it may be sent even if it is allowed
 */
record Request(ApiKeys api, String about, String body, Rule rule, int from, int to, int idsFrom, boolean isHarmless) {
    interface Rule {
        Answer answer(Rules who, Scene s);
    }

    private static final int NEVER = Integer.MAX_VALUE;

    Request(ApiKeys api, String about, String body, Rule rule) {
        this(api, about, body, rule, 0, NEVER, NEVER, true);
    }

    Request from(int from) {
        return new Request(api, about, body, rule, from, to, idsFrom, isHarmless);
    }

    Request to(int to) {
        return new Request(api, about, body, rule, from, to, idsFrom, isHarmless);
    }

    Request idsFrom(int idsFrom) {
        return new Request(api, about, body, rule, from, to, idsFrom, isHarmless);
    }

    Request onlyIfRefused() {
        return new Request(api, about, body, rule, from, to, idsFrom, false);
    }

    @Override
    public String toString() {
        return api.name + (about.isEmpty() ? "" : " (" + about + ")");
    }
}
