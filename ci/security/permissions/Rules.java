import static org.apache.kafka.common.acl.AclOperation.*;
import static org.apache.kafka.common.acl.AclPermissionType.DENY;
import static org.apache.kafka.common.resource.ResourceType.*;

import java.util.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.resource.*;

/**
 * What a client may do, by Apache Kafka's rules, in the simplest form: every ACL is looked at.
 * `ci/security/permissions/run` compares brokers with this.
 */
class Rules {
    static final String CLUSTER_NAME = "kafka-cluster";
    private static final Map<ResourceType, Integer> REFUSALS =
        Map.of(TOPIC, 29, GROUP, 30, CLUSTER, 31, TRANSACTIONAL_ID, 53, USER, 65);
    /** The operations that exist for a type of resource. */
    static final Map<ResourceType, List<AclOperation>> OPERATIONS = Map.of(
        TOPIC, List.of(READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS),
        GROUP, List.of(READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS),
        CLUSTER, List.of(CREATE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE),
        TRANSACTIONAL_ID, List.of(WRITE, DESCRIBE),
        USER, List.of(CREATE_TOKENS, DESCRIBE_TOKENS));

    private final String principal;
    private final String host;
    private final boolean isSuper;
    private final List<AclBinding> acls;

    Rules(String principal, String host, boolean isSuper, List<AclBinding> acls) {
        this.principal = principal;
        this.host = host;
        this.isSuper = isSuper;
        this.acls = acls;
    }

    /** Whether the client hasn't authenticated. */
    boolean isAnonymous() {
        return principal.equals("User:" + User.ANONYMOUS);
    }

    /** Superusers may do everything. Otherwise one ACL must allow the operation, and none may deny it. */
    boolean may(AclOperation operation, ResourceType type, String name) {
        if (isSuper) return true;
        List<AclBinding> own = acls.stream().filter(acl -> concerns(acl, type) && covers(acl.pattern(), name)).toList();
        return own.stream().noneMatch(acl -> isDenial(acl) && denies(acl.entry().operation(), operation))
            && own.stream().anyMatch(acl -> !isDenial(acl) && allows(acl.entry().operation(), operation));
    }

    boolean may(AclOperation operation) {
        return may(operation, CLUSTER, CLUSTER_NAME);
    }

    /**
     * Whether the client may write to any topic, even one that doesn't exist: an ACL allows it, and none denies it for
     * at least as many topics.
     */
    boolean mayWriteSomewhere() {
        if (isSuper) return true;
        List<AclBinding> own = acls.stream().filter(acl -> concerns(acl, TOPIC))
            .filter(acl -> acl.entry().operation() == WRITE || acl.entry().operation() == ALL).toList();
        return own.stream().filter(acl -> !isDenial(acl))
            .anyMatch(allowed -> own.stream().noneMatch(acl -> isDenial(acl)
                && outweighs(acl.pattern(), allowed.pattern())));
    }

    int code(AclOperation operation, ResourceType type, String name) {
        return may(operation, type, name) ? 0 : REFUSALS.get(type);
    }

    /** Each resource is refused by itself. */
    Answer each(AclOperation operation, ResourceType type, Collection<String> names) {
        Answer answer = Answer.nothing();
        names.forEach(name -> answer.named(name, code(operation, type, name)));
        return answer;
    }

    /** Each topic of the request is refused by itself. That an ID is unknown isn't secret. */
    Answer topics(AclOperation operation, Scene s) {
        return s.byId() ? each(operation, TOPIC, s.existing()).named(Scene.MISSING, 0)
            : each(operation, TOPIC, s.topics());
    }

    /** The request is refused as a whole. */
    Answer whole(AclOperation operation, ResourceType type, String name) {
        return Answer.all(code(operation, type, name));
    }

    Answer cluster(AclOperation operation) {
        return whole(operation, CLUSTER, CLUSTER_NAME);
    }

    /** The names of the resources that the client may see. */
    Answer visible(ResourceType type, Collection<String> names) {
        return Answer.each(names.stream().filter(name -> may(DESCRIBE, type, name)).toList(), 0);
    }

    /** The operations that the client may perform, as a bit for each of Kafka's codes. */
    int operations(ResourceType type, String name) {
        return OPERATIONS.get(type).stream().filter(operation -> may(operation, type, name))
            .mapToInt(operation -> 1 << operation.code()).sum();
    }

    private boolean concerns(AclBinding acl, ResourceType type) {
        return acl.pattern().resourceType() == type && Set.of("User:*", principal).contains(acl.entry().principal())
            && isAt(acl.entry().host());
    }

    private boolean isAt(String place) {
        if (!place.contains("/")) return place.equals("*") || place.equals(host);
        String[] range = place.split("/");
        int bits = 32 - Integer.parseInt(range[1]);
        return number(range[0]) >> bits == number(host) >> bits;
    }

    private static long number(String address) {
        return Arrays.stream(address.split("\\.")).mapToLong(Long::parseLong).reduce(0, (all, one) -> all << 8 | one);
    }

    private static boolean isDenial(AclBinding acl) {
        return acl.entry().permissionType() == DENY;
    }

    private static boolean covers(ResourcePattern pattern, String name) {
        if (pattern.patternType() == PatternType.PREFIXED) return name.startsWith(pattern.name());
        return pattern.name().equals("*") || pattern.name().equals(name);
    }

    private static boolean outweighs(ResourcePattern denied, ResourcePattern allowed) {
        if (denied.patternType() == PatternType.PREFIXED) return allowed.name().startsWith(denied.name());
        return denied.name().equals("*") || denied.equals(allowed);
    }

    private static boolean denies(AclOperation denied, AclOperation operation) {
        return denied == ALL || denied == operation;
    }

    private static boolean allows(AclOperation allowed, AclOperation operation) {
        return allowed == ALL || allowed == operation
            || operation == DESCRIBE && Set.of(READ, WRITE, DELETE, ALTER).contains(allowed)
            || operation == DESCRIBE_CONFIGS && allowed == ALTER_CONFIGS;
    }
}
