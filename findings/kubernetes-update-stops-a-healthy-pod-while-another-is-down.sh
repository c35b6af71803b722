#!/usr/bin/env bash
# A rolling update of a StatefulSet with podManagementPolicy: Parallel replaces a healthy pod while another one is down.
#
# Software: kube-apiserver and kube-controller-manager 1.34.3 with default feature gates. The script reports the state of
# the pods in place of a kubelet.
# One would expect the policy to affect only scaling, and an update to have at most one pod unavailable, as it has with
# OrderedReady.
# What happens: pod 0 isn't ready, and the update replaces pod 2, and then pod 1. With OrderedReady it replaces nothing.
# Output seen: "Parallel: replaced 1 2" and "OrderedReady: replaced nothing".
# Known: kubernetes#96218.
# What it means: brokers that need a quorum have to start in parallel, so an update can take down two of three. A preStop
# hook has to wait for the others.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2> /dev/null; wait 2> /dev/null; rm -rf "$dir"' EXIT
cd "$dir"
micromamba create --quiet --yes --prefix "$dir/tools" --channel conda-forge \
    kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd > log
export PATH=$dir/tools/bin:$PATH KUBECONFIG=$dir/config KUBECACHEDIR=$dir/cache
kube-controller-manager --version

port=$(python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1])')
token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" > tokens
openssl genrsa -out key 2048 2> log
etcd --listen-client-urls unix://etcd:1 --advertise-client-urls unix://etcd:1 --listen-peer-urls unix://etcd:2 2> etcd.log &
kube-apiserver --etcd-servers unix://etcd:1 --bind-address 127.0.0.1 --advertise-address 192.0.2.1 --secure-port "$port" \
    --cert-dir . --token-auth-file tokens --service-account-key-file key --service-account-signing-key-file key \
    --service-account-issuer test --disable-admission-plugins ServiceAccount 2> api.log &
{
    kubectl config set-cluster it --server "https://127.0.0.1:$port" --insecure-skip-tls-verify
    kubectl config set-credentials it --token "$token"
    kubectl config set-context it --cluster it --user it
    kubectl config use-context it
} > log
for _ in $(seq 120); do kubectl get namespace default > log 2>&1 && break; sleep 1; done
kube-controller-manager --kubeconfig config --controllers statefulset --leader-elect=false --secure-port 0 2> manager.log &

report() { # POD True|False
    kubectl wait "pod/$1" --for create > log
    kubectl patch pod "$1" --subresource status > log --patch \
        "{\"status\": {\"phase\": \"Running\", \"conditions\": [{\"type\": \"Ready\", \"status\": \"$2\"}]}}"
}

replaced() { # POLICY
    local name=${1,,} found
    kubectl create -f - > log <<YAML
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: $name}, spec: {
  replicas: 3, podManagementPolicy: $1, selector: {matchLabels: {app: $name}},
  template: {metadata: {labels: {app: $name}}, spec: {containers: [{name: it, image: old}]}}}}
YAML
    for number in 0 1 2; do report "$name-$number" True; done
    report "$name-0" False
    sleep 3
    kubectl set image "statefulset/$name" it=new > log
    sleep 10
    report "$name-2" True
    sleep 10
    found=$(kubectl get pods -l "app=$name" -o 'custom-columns=:metadata.name,:spec.containers[0].image' \
        | sed -n 's/.*-\([0-9]\) *new$/\1/p' | xargs)
    echo "$1: replaced ${found:-nothing}"
}

replaced Parallel | tee seen
replaced OrderedReady | tee -a seen
diff seen - <<< $'Parallel: replaced 1 2\nOrderedReady: replaced nothing'
