import static org.apache.kafka.common.acl.AclOperation.*;
import static org.apache.kafka.common.protocol.ApiKeys.*;
import static org.apache.kafka.common.resource.ResourceType.*;

import java.util.List;

/** Requests about transactions. The producer in them is unknown, so that no transaction begins or ends. */
final class TransactionRequests {
    static final List<Request> ALL = List.of(
        new Request(INIT_PRODUCER_ID, "without a transaction", "{transactionalId: null}",
            (who, s) -> Answer.all(who.may(IDEMPOTENT_WRITE) || who.mayWriteSomewhere() ? 0 : 31)),
        // The timeout is too long.
        new Request(INIT_PRODUCER_ID, "", "{transactionalId: 'the transaction', transactionTimeoutMs: 2000000000}",
            (who, s) -> who.whole(WRITE, TRANSACTIONAL_ID, s.transaction())),
        new Request(ADD_PARTITIONS_TO_TXN, "", "{v3AndBelowTransactionalId: 'the transaction', "
            + "v3AndBelowProducerId: 77777, v3AndBelowTopics: [{name: 'each topic', partitions: [0]}]}",
            (who, s) -> who.may(WRITE, TRANSACTIONAL_ID, s.transaction())
                ? who.topics(WRITE, s) : Answer.each(s.topics(), 53)).to(3),
        new Request(ADD_PARTITIONS_TO_TXN, "by a broker", "{transactions: [{transactionalId: 'the transaction', "
            + "producerId: 77777, verifyOnly: true, topics: [{name: 'each topic', partitions: [0]}]}]}",
            (who, s) -> who.may(CLUSTER_ACTION)
                ? Answer.each(List.of(s.transaction()), 0).and(Answer.each(s.topics(), 0)) : Answer.all(31)).from(4),
        new Request(ADD_OFFSETS_TO_TXN, "",
            "{transactionalId: 'the transaction', groupId: 'the group', producerId: 77777}",
            (who, s) -> who.may(WRITE, TRANSACTIONAL_ID, s.transaction())
                ? who.whole(READ, GROUP, s.group()) : Answer.all(53)),
        new Request(END_TXN, "", "{transactionalId: 'the transaction', producerId: 77777}",
            (who, s) -> who.whole(WRITE, TRANSACTIONAL_ID, s.transaction())),
        new Request(TXN_OFFSET_COMMIT, "", "{transactionalId: 'the transaction', groupId: 'the group', "
            + "producerId: 77777, topics: [{name: 'each topic', partitions: [{committedOffset: 1}]}]}",
            TransactionRequests::committed).idsFrom(6),
        new Request(WRITE_TXN_MARKERS, "",
            "{markers: [{producerId: 77777, topics: [{name: 'missing', partitionIndexes: [0]}]}]}",
            (who, s) -> Answer.each(List.of(Scene.MISSING), who.may(ALTER) || who.may(CLUSTER_ACTION) ? 0 : 31)),
        new Request(DESCRIBE_TRANSACTIONS, "", "{transactionalIds: ['each transaction']}",
            TransactionRequests::described),
        new Request(LIST_TRANSACTIONS, "", "{}", (who, s) -> who.visible(TRANSACTIONAL_ID, Scene.TRANSACTIONS)));

    private static Answer committed(Rules who, Scene s) {
        if (!who.may(WRITE, TRANSACTIONAL_ID, s.transaction())) return Answer.each(s.topics(), 53);
        return who.may(READ, GROUP, s.group()) ? who.topics(READ, s) : Answer.each(s.topics(), 30);
    }

    /** Topics that the client may not see are left out. */
    private static Answer described(Rules who, Scene s) {
        Answer answer = who.each(DESCRIBE, TRANSACTIONAL_ID, Scene.TRANSACTIONS);
        boolean seesAny = Scene.TRANSACTIONS.stream().anyMatch(id -> who.may(DESCRIBE, TRANSACTIONAL_ID, id));
        return seesAny ? answer.and(who.visible(TOPIC, Scene.BUSY)) : answer;
    }
}
