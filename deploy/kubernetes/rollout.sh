#!/bin/sh
# Replaces the outdated pods one at a time, after `kubectl apply` or `helm upgrade`: ./rollout.sh NAMESPACE [RELEASE]
# It evicts them, so the PodDisruptionBudget refuses while another node is down. It is safe to interrupt and to repeat.
# It gives up after TIMEOUT seconds (default 900) without progress.
set -eu
namespace=${1:?"usage: ./rollout.sh NAMESPACE [RELEASE]"}
name=${2:-mainstay}
timeout=${TIMEOUT:-900}
case $timeout in *[!0-9]*)
    echo "rollout.sh: TIMEOUT must be a number of seconds, not $timeout" >&2
    exit 2
    ;;
esac

get() {
    kubectl get --namespace "$namespace" "$@"
}

# Makes one step, and sets `state` to what it did or waits for. It is empty at the end.
step() {
    found=$(get statefulset "$name" --output \
        'jsonpath={.metadata.generation}/{.status.observedGeneration}/{.spec.replicas}/{.status.updateRevision}')
    IFS=/ read -r generation observed replicas revision <<END
$found
END
    if [ "$generation" != "$observed" ]; then
        state="waiting for Kubernetes to see the change"
        return
    fi
    pods=$(get pods --selector "app.kubernetes.io/name=$name" --output \
        'jsonpath={range .items[*]}{.metadata.name}/{.metadata.uid}/{.metadata.labels.controller-revision-hash}/{.status.conditions[?(@.type=="Ready")].status}/{.metadata.deletionTimestamp}{"\n"}{end}')
    down='' outdated='' broken=''
    for number in $(seq 0 $((replicas - 1))); do
        IFS=/ read -r _ uid has ready deleted <<END
$(printf '%s\n' "$pods" | grep "^$name-$number/" || true)
END
        if [ "$ready" != True ] || [ -n "$deleted" ]; then down="$down $name-$number"; fi
        if [ -n "$uid" ] && [ -z "$deleted" ] && [ "$has" != "$revision" ]; then
            if [ "$ready" = True ]; then outdated=$name-$number/$uid; else broken=$name-$number/$uid; fi
        fi
    done
    # A pod that is down anyway goes first: the change may be what repairs it.
    if [ -n "$broken" ]; then
        evict "${broken%/*}" "${broken#*/}"
    elif [ -n "$down" ]; then
        state="waiting until ready:$down"
    elif [ -n "$outdated" ]; then
        evict "${outdated%/*}" "${outdated#*/}"
    else
        state=''
    fi
}

# The UID keeps it from evicting a successor of the same name.
evict() {
    if answer=$(printf '{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"name":"%s"},"deleteOptions":{"preconditions":{"uid":"%s"}}}' "$1" "$2" |
        kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" --filename - 2>&1); then
        state="evicted $1"
        deadline=$(($(date +%s) + timeout))
        return
    fi
    case $answer in
    *TooManyRequests* | *Conflict* | *NotFound*) state="waiting to evict $1: $answer" ;;
    *)
        echo "rollout.sh: cannot evict $1: $answer" >&2
        exit 1
        ;;
    esac
}

# Without it, every eviction would be granted.
get poddisruptionbudget "$name" >/dev/null
deadline=$(($(date +%s) + timeout))
said=''
step
while [ -n "$state" ]; do
    [ "$state" = "$said" ] || echo "$state"
    said=$state
    if [ "$(date +%s)" -gt "$deadline" ]; then
        echo "rollout.sh: no progress for $timeout s. Look at the pods that are not ready, and run this again." >&2
        exit 1
    fi
    sleep 2
    step
done
echo "all $replicas pods are up to date and ready"
