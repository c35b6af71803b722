#!/usr/bin/env bash
# Kafka's Java client reads a trust store of today's keytool as empty if ssl.truststore.password isn't set.
#
# Software: org.apache.kafka:kafka-clients 4.4.0; keytool and Java of OpenJDK 17.0.15.
# One would expect what the setting's documentation says, which the script prints: without a password the store is still
# used, and only its integrity isn't checked.
# What happens: that holds for JKS. But keytool writes PKCS#12 since Java 9, also into a file named *.jks, and encrypts
# the certificates. Java opens the file although the type is JKS, and skips what it can't decrypt, without an error.
# Output seen: 1 certificate in the JKS store, and in keytool's default store 1 with the password and 0 without.
# Known: Java documents that a PKCS#12 store may need its password. Kafka's documentation doesn't mention the case.
# What it means: a configuration that has worked for years trusts no broker once its trust store is made anew with the
# same command. Set the password, or give keytool `-storetype JKS`.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>org.apache.kafka</groupId><artifactId>kafka-clients</artifactId><version>4.4.0</version>
  </dependency></dependencies>
</project>
XML
mvn --quiet --batch-mode dependency:copy-dependencies > mvn.log

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=authority -keyout ca.key -out ca.crt 2> log
keytool -importcert -noprompt -file ca.crt -storepass example -keystore old.jks -storetype JKS 2> log
keytool -importcert -noprompt -file ca.crt -storepass example -keystore new.jks 2> log

cat > Read.java <<'JAVA'
import java.util.*;
import org.apache.kafka.clients.admin.AdminClientConfig;
import org.apache.kafka.common.config.SslConfigs;
import org.apache.kafka.common.security.ssl.DefaultSslEngineFactory;

class Read {
    static void read(String file, String password) throws Exception {
        var settings = new HashMap<>(Map.of("bootstrap.servers", "localhost:9093", "ssl.truststore.location", file));
        if (password != null) settings.put("ssl.truststore.password", password);
        var factory = new DefaultSslEngineFactory();
        factory.configure(new AdminClientConfig(settings).values());
        System.out.println(file + ", password " + password + ": " + factory.truststore().size() + " trusted");
    }

    public static void main(String[] args) throws Exception {
        System.out.println(SslConfigs.SSL_TRUSTSTORE_PASSWORD_DOC);
        read("old.jks", null);
        read("new.jks", "example");
        read("new.jks", null);
    }
}
JAVA
java -cp 'target/dependency/*' Read.java 2> java.log | tee seen

diff - <(tail -n 3 seen) <<'TEXT'
old.jks, password null: 1 trusted
new.jks, password example: 1 trusted
new.jks, password null: 0 trusted
TEXT
echo reproduced
