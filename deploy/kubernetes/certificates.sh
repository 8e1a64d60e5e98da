#!/bin/sh
# Creates the nodes' TLS certificates in ./certs, and the Secret that the pods mount: ./certificates.sh NAMESPACE [NODES]
# Run it again with more NODES before you scale up. The CAs' private keys stay in ./certs: keep that directory safe.
set -eu
namespace=${1:?"usage: ./certificates.sh NAMESPACE [NODES]"}
nodes=${2:-3}

[ -e certs/peer-ca.key ] || mainstay certs create-ca
set --
number=0
while [ "$number" -lt "$nodes" ]; do
    node=mainstay-$number
    number=$((number + 1))
    [ -e "certs/$node" ] || mainstay certs create-node "$node" --to "certs/$node" \
        --host "$node.mainstay-nodes" --host mainstay --host "mainstay.$namespace" --host "mainstay.$namespace.svc"
    for file in node.crt node.key client-ca.crt peer.crt peer.key peer-ca.crt; do
        set -- "$@" "--from-file=$node.$file=certs/$node/$file"
    done
done
kubectl create secret generic mainstay-certificates "$@" --dry-run=client --output=yaml |
    kubectl apply --namespace "$namespace" --filename -
