import java.util.*;
import org.apache.kafka.common.Uuid;

/**
 * The names that a request uses, and its version.
 *
 * @param topics two topics that exist, and one that doesn't
 * @param byId whether the request names topics by their IDs
 */
record Scene(short version, List<String> topics, String group, String transaction, boolean byId) {
    static final List<String> TOPICS = List.of("orders", "orders-eu", "payments", "public", "secret");
    static final List<String> INTERNAL = List.of("__consumer_offsets", "__transaction_state", "__share_group_state");
    static final List<String> GROUPS = List.of("billing", "billing-eu");
    /** A group with a member. */
    static final String CREW = "crew";
    static final List<String> TRANSACTIONS = List.of("mover", "mover-eu");
    /** The topics that `CREW` reads, and that all transactions have. */
    static final List<String> BUSY = List.of("orders", "payments");
    /** Somebody who has a delegation token. */
    static final String LENDER = "lender";
    /** What the test calls the broker. */
    static final String BROKER = "broker 1";
    /** A topic, a group or a user that doesn't exist. */
    static final String MISSING = "missing";
    static final Uuid UNKNOWN_ID = new Uuid(1, 2);
    /** A topic that can't be created. So a request that creates it changes nothing, even if it is allowed. */
    static final String INVALID = "in/valid";

    static Scene any(Random chance) {
        List<String> topics = new ArrayList<>(TOPICS);
        Collections.shuffle(topics, chance);
        return new Scene((short) 0, List.of(topics.get(0), topics.get(1), MISSING), GROUPS.get(chance.nextInt(2)),
            TRANSACTIONS.get(chance.nextInt(2)), false);
    }

    Scene of(Request request, short version) {
        return new Scene(version, topics, group, transaction, version >= request.idsFrom());
    }

    /** The topics that exist. */
    List<String> existing() {
        return topics.subList(0, 2);
    }

    static List<String> allTopics() {
        List<String> all = new ArrayList<>(TOPICS);
        all.addAll(INTERNAL);
        return all;
    }

    static List<String> allGroups() {
        List<String> all = new ArrayList<>(GROUPS);
        all.add(CREW);
        return all;
    }
}
