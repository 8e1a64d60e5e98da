#!/bin/sh
# Creates the nodes' TLS certificates in ./certs, and the Secret that the pods mount:
#   ./certificates.sh NAMESPACE [NODES [RELEASE [HOST...]]]
# RELEASE is the name of the Helm release. Each HOST is a further name of the cluster, such as that of a load balancer.
# Run it again with more NODES before you scale up. The CAs' private keys stay in ./certs: keep that directory safe.
# With RENEW=1 it replaces the nodes' certificates. CLUSTER_DOMAIN replaces cluster.local.
set -eu
namespace=${1:?"usage: ./certificates.sh NAMESPACE [NODES [RELEASE [HOST...]]]"}
nodes=${2:-3}
name=${3:-mainstay}
case $nodes in *[!0-9]* | 0*)
    echo "certificates.sh: NODES must be a positive number, not $nodes" >&2
    exit 2
    ;;
esac
shift $(($# < 3 ? $# : 3))

[ -e certs/peer-ca.key ] || mainstay certs create-ca
service=$name.$namespace.svc
for number in $(seq 0 $((nodes - 1))); do
    node=$name-$number
    if [ -n "${RENEW:-}" ] || [ ! -e "certs/$node" ]; then
        mainstay certs create-node "$node" --to "certs/$node" ${RENEW:+--renew} \
            --host "$node.$name-nodes" "$name" "$name.$namespace" "$service" "$service.${CLUSTER_DOMAIN:-cluster.local}" "$@"
    elif [ $# -gt 0 ]; then
        echo "certificates.sh: $node keeps its certificate and the names in it; RENEW=1 replaces it" >&2
    fi
done

set -- --from-file=certs/ca.crt
for number in $(seq 0 $((nodes - 1))); do
    for file in node.crt node.key client-ca.crt peer.crt peer.key peer-ca.crt; do
        set -- "$@" "--from-file=$name-$number.$file=certs/$name-$number/$file"
    done
done
kubectl create secret generic "$name-certificates" "$@" --dry-run=client --output=yaml |
    kubectl apply --namespace "$namespace" --filename -
