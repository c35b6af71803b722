#!/usr/bin/env bash
# Kafka's Java client loads an Ed25519 key from a PKCS#12 store, but refuses the same key in a PEM file.
#
# Software: org.apache.kafka:kafka-clients 4.4.0; OpenJDK 17.0.15; OpenSSL 3.0.22.
# One would expect: the format of the store doesn't decide which keys work. Kafka asks only that a PEM key is in PKCS#8,
# and Java has Ed25519 since version 15.
# What happens: the PEM key is refused, and the error blames an RSA key that doesn't exist. An EC key works in both.
# Output seen: "Private key could not be loaded", caused by "Invalid RSA private key".
# Known: no report was found.
# What it means: a client certificate that other clients accept looks damaged to Java's. Convert it with
# `openssl pkcs12 -export`.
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

openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out ec.key
openssl genpkey -algorithm ED25519 -out ed25519.key
for name in ec ed25519; do
    openssl req -x509 -key $name.key -subj /CN=client | cat $name.key - > $name.PEM
    openssl pkcs12 -export -in $name.PEM -passout pass:example -out $name.PKCS12
done

cat > Read.java <<'JAVA'
import java.util.*;
import org.apache.kafka.clients.admin.AdminClientConfig;
import org.apache.kafka.common.security.ssl.DefaultSslEngineFactory;

class Read {
    public static void main(String[] files) {
        for (String file : files) {
            String type = file.split("\\.")[1], outcome = "loaded";
            var settings = new HashMap<>(
                Map.of("bootstrap.servers", "localhost:9093", "ssl.keystore.location", file, "ssl.keystore.type", type));
            if (type.equals("PKCS12")) settings.put("ssl.keystore.password", "example");
            try {
                new DefaultSslEngineFactory().configure(new AdminClientConfig(settings).values());
            } catch (RuntimeException error) {
                outcome = "refused";
                for (Throwable cause = error; cause != null; cause = cause.getCause()) outcome += ": " + cause.getMessage();
            }
            System.out.println(file + " " + outcome);
        }
    }
}
JAVA
java -cp 'target/dependency/*' Read.java {ec,ed25519}.{PKCS12,PEM} 2> java.log | tee seen

[ "$(grep -c ' loaded$' seen)" = 3 ]
grep -q '^ed25519.PEM refused.*Invalid RSA private key' seen
echo reproduced
