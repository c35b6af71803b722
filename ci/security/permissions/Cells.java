import static org.apache.kafka.common.acl.AclOperation.ALL;
import static org.apache.kafka.common.acl.AclOperation.WRITE;
import static org.apache.kafka.common.acl.AclPermissionType.*;
import static org.apache.kafka.common.resource.PatternType.*;
import static org.apache.kafka.common.resource.ResourceType.*;

import java.util.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.resource.*;

/** Generates the matrix: which requests are sent by whom, with which ACLs, and authenticated how. */
final class Cells {
    /** How a user gets one permission that a request needs, or doesn't get it. */
    private enum Grant { NONE, ALLOW, DENY, PREFIXED, WILDCARD, DENY_PREFIXED, OTHER_OPERATION, HOST, DENY_HOST }

    private record Permission(AclOperation operation, ResourceType type, String name) {}

    /** Users with many random ACLs. Each sends all requests. */
    private static final int MIXED_USERS = 20;
    /** Requests of each other user, in different versions. */
    private static final int REPEATED = 3;
    private static final List<String> CLIENTS = List.of("127.0.0.1", "127.0.0.2");
    /** The last two are accepted, and never match. */
    private static final List<String> HOSTS =
        List.of("127.0.0.1", "127.0.0.2", "127.0.0.0/8", "127.0.0.2/31", "10.0.0.0/8", "127.0.0.*", "localhost");

    private final Random chance;
    private final List<Cell> cells = new ArrayList<>();
    private int users;

    private Cells(Random chance) {
        this.chance = chance;
    }

    /** `versions` has those of each request. */
    static List<Cell> generate(Map<Request, List<Short>> versions, Random chance) {
        Cells all = new Cells(chance);
        versions.forEach(all::addPermissions);
        versions.forEach(all::addLogins);
        User anonymous = all.mixed(User.ANONYMOUS);
        versions.forEach((request, some) -> all.add(request, some, anonymous, Cell.Login.OPEN));
        for (int i = 0; i < MIXED_USERS; i++) {
            User user = all.mixed(all.nextName());
            versions.forEach((request, some) -> all.add(request, some, user, Cell.Login.RIGHT));
        }
        return all.cells;
    }

    /** Adds a user for each permission that the request needs, and for each way in which the user may get it. */
    private void addPermissions(Request request, List<Short> versions) {
        Scene scene = Scene.any(chance);
        List<Permission> needed = needed(request, scene.of(request, any(versions)));
        for (Permission permission : needed) {
            for (Grant grant : Grant.values()) {
                String name = nextName();
                List<AclBinding> acls = new ArrayList<>(grant(grant, name, permission));
                for (Permission other : needed) {
                    boolean isAllowed = other != permission && chance.nextInt(4) > 0;
                    if (isAllowed) acls.addAll(grant(Grant.ALLOW, name, other));
                }
                User user = user(name, acls, scene);
                for (int i = 0; i < REPEATED; i++) add(request, versions, user, Cell.Login.RIGHT);
            }
        }
    }

    /** Adds users who may do everything and nothing, and authenticate in each way. */
    private void addLogins(Request request, List<Short> versions) {
        Scene scene = Scene.any(chance);
        String name = nextName();
        List<AclBinding> everything = new ArrayList<>();
        for (ResourceType type : List.of(TOPIC, GROUP, TRANSACTIONAL_ID, CLUSTER)) {
            everything.add(acl(name, ALLOW, ALL, type, LITERAL, type == CLUSTER ? Rules.CLUSTER_NAME : "*", "*"));
        }
        List<User> some = List.of(user(User.ROOT, List.of(), scene), user(name, everything, scene),
            user(nextName(), List.of(), scene));
        for (Cell.Login login : Cell.Login.values()) {
            if (login != Cell.Login.OPEN) some.forEach(user -> add(request, versions, user, login));
        }
    }

    private void add(Request request, List<Short> versions, User user, Cell.Login login) {
        Cell cell = new Cell(request, any(versions), user, login);
        if (request.isHarmless() || cell.expected().isRefusal()) cells.add(cell);
    }

    private User mixed(String name) {
        Map<ResourceType, List<String>> names = Map.of(TOPIC, Scene.TOPICS, GROUP, Scene.allGroups(),
            TRANSACTIONAL_ID, Scene.TRANSACTIONS, CLUSTER, List.of(Rules.CLUSTER_NAME));
        List<AclBinding> acls = new ArrayList<>();
        for (ResourceType type : List.of(TOPIC, TOPIC, TOPIC, GROUP, GROUP, TRANSACTIONAL_ID, CLUSTER)) {
            for (int i = 0; i < 3; i++) {
                Permission permission = new Permission(any(Rules.OPERATIONS.get(type)), type, any(names.get(type)));
                acls.addAll(grant(any(List.of(Grant.values())), name, permission));
            }
        }
        return user(name, acls, Scene.any(chance));
    }

    /** Whether everybody gets the same answer. */
    static boolean isForAll(Request request) {
        Random chance = new Random(0);
        return new Cells(chance).needed(request, Scene.any(chance)).isEmpty();
    }

    /** Finds out which permissions a rule asks for, by giving it random answers. Returns four at most. */
    private List<Permission> needed(Request request, Scene scene) {
        Set<Permission> asked = new LinkedHashSet<>();
        Rules rules = new Rules("", "", false, List.of()) {
            @Override
            boolean may(AclOperation operation, ResourceType type, String name) {
                asked.add(new Permission(operation, type, name));
                return chance.nextBoolean();
            }

            @Override
            boolean mayWriteSomewhere() {
                return may(WRITE, TOPIC, "anything");
            }
        };
        for (int i = 0; i < 30; i++) request.rule().answer(rules, scene);
        List<Permission> some = new ArrayList<>(asked);
        Collections.shuffle(some, chance);
        return some.subList(0, Math.min(some.size(), 4));
    }

    private List<AclBinding> grant(Grant grant, String user, Permission permission) {
        AclOperation operation = permission.operation();
        ResourceType type = permission.type();
        String name = permission.name();
        AclBinding everywhere = acl(user, ALLOW, operation, type, LITERAL, type == CLUSTER ? name : "*", "*");
        // No ACL can name a resource without a name.
        if (name.isEmpty()) return grant == Grant.NONE ? List.of() : List.of(everywhere);
        // A few prefixes are longer than the name.
        String prefix = type == CLUSTER ? name : (name + "-").substring(0, 1 + chance.nextInt(name.length() + 1));
        AclBinding allow = acl(user, ALLOW, operation, type, LITERAL, name, "*");
        return switch (grant) {
            case NONE -> List.of();
            case ALLOW -> List.of(allow);
            case DENY -> List.of(everywhere, acl(user, DENY, any(List.of(operation, ALL)), type, LITERAL,
                any(List.of(name, everywhere.pattern().name())), "*"));
            case PREFIXED -> List.of(acl(user, ALLOW, operation, type, PREFIXED, prefix, "*"));
            case WILDCARD -> List.of(everywhere);
            case DENY_PREFIXED -> List.of(allow, acl(user, DENY, operation, type, PREFIXED, prefix, "*"));
            case OTHER_OPERATION -> {
                List<AclOperation> others = new ArrayList<>(Rules.OPERATIONS.get(type));
                others.add(ALL);
                others.remove(operation);
                yield List.of(acl(user, ALLOW, any(others), type, LITERAL, name, "*"));
            }
            case HOST -> List.of(acl(user, ALLOW, operation, type, LITERAL, name, any(HOSTS)));
            case DENY_HOST -> List.of(allow, acl(user, DENY, operation, type, LITERAL, name, any(HOSTS)));
        };
    }

    private User user(String name, List<AclBinding> acls, Scene scene) {
        String mechanism = name.equals(User.ROOT) ? "PLAIN" : any(List.of("SCRAM-SHA-256", "SCRAM-SHA-512"));
        return new User(name, any(CLIENTS), mechanism, acls, scene);
    }

    private String nextName() {
        return "user-" + ++users;
    }

    private <T> T any(List<T> list) {
        return list.get(chance.nextInt(list.size()));
    }

    private static AclBinding acl(String user, AclPermissionType permission, AclOperation operation, ResourceType type,
        PatternType pattern, String name, String host) {
        return new AclBinding(new ResourcePattern(type, name, pattern),
            new AccessControlEntry("User:" + user, host, operation, permission));
    }
}
