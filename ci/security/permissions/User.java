import java.util.*;
import java.util.stream.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.resource.*;

/** A client with its own ACLs. All of its requests use the names of one scene. */
record User(String name, String host, String mechanism, List<AclBinding> acls, Scene scene) {
    static final String ROOT = "root";
    /** What clients are called that needn't authenticate. */
    static final String ANONYMOUS = "ANONYMOUS";
    /** ACLs that concern everybody. */
    static final List<AclBinding> FOR_ALL = List.of(
        acl("*", AclPermissionType.ALLOW, AclOperation.DESCRIBE, PatternType.LITERAL, "public"),
        acl("*", AclPermissionType.DENY, AclOperation.READ, PatternType.PREFIXED, "sec"));

    private static AclBinding acl(
        String user, AclPermissionType permission, AclOperation operation, PatternType pattern, String topic) {
        return new AclBinding(new ResourcePattern(ResourceType.TOPIC, topic, pattern),
            new AccessControlEntry("User:" + user, "*", operation, permission));
    }

    Rules rules() {
        return new Rules("User:" + name, host, name.equals(ROOT),
            Stream.concat(FOR_ALL.stream(), acls.stream()).toList());
    }

    /** Describes the ACLs, one in a line. */
    String rights() {
        if (name.equals(ROOT)) return "is a superuser";
        if (acls.isEmpty()) return "has no ACLs";
        return "has these ACLs:" + acls.stream().map(User::words).collect(Collectors.joining());
    }

    private static String words(AclBinding acl) {
        ResourcePattern what = acl.pattern();
        AccessControlEntry entry = acl.entry();
        String rest = what.patternType() == PatternType.PREFIXED ? "..." : "";
        String from = entry.host().equals("*") ? "" : " from " + entry.host();
        return String.format("%n    %s %s on %s %s%s%s", entry.permissionType(), entry.operation(), what.resourceType(),
            what.name(), rest, from);
    }
}
