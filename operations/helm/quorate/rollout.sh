#!/bin/bash
# Grows the release's claims, and replaces its outdated pods one at a time. Kubernetes cannot order
# the updates of several StatefulSets, and its rolling updates ignore disruption budgets.
set -euo pipefail
account=/var/run/secrets/kubernetes.io/serviceaccount
namespace=namespaces/$(<$account/namespace)

api() {
    curl --silent --show-error --fail-with-body --max-time 30 --noproxy '*' --cacert $account/ca.crt \
        --header @<(echo "Authorization: Bearer $(<$account/token)") \
        "https://kubernetes.default.svc/$1" "${@:2}"
}
list() { api "$1/$namespace/$2" --get --data-urlencode "labelSelector=$SELECTOR"; }
sets() { list apis/apps/v1 statefulsets; }

# Prints "done", "wait REASON" or "replace NAME UID", from the lists of the sets and of the pods. A new
# replica cannot be waited for until the configuration of every pod lists it. A storage pod of the
# chart 0.1.0 is left to the operator, because its successor converts the disk irreversibly.
next_step() {
    jq --raw-output --slurp --arg revision "$REVISION" '
        .[0].items as $sets | INDEX(.[1].items[]; .metadata.name) as $pods
        | ([$pods[].metadata.annotations["quorate/replicas"] // empty | tonumber] | min // infinite) as $listed
        | [ $sets[] as $set | range($set.spec.replicas)
            | select(. < $listed or ($set.metadata.name | endswith("-replica") | not))
            | "\($set.metadata.name)-\(.)" as $name
            | $pods[$name] | (. != null and .metadata.deletionTimestamp == null) as $exists
            | { name: $name, uid: .metadata.uid,
                order: ({storage: 0, replica: 1}[.metadata.labels["app.kubernetes.io/component"] // ""] // 2),
                ready: ($exists and any(.status.conditions[]?; .type == "Ready" and .status == "True")),
                running: any(.status.containerStatuses[]?; .state.running),
                outdated: ($exists and .metadata.labels["controller-revision-hash"] != $set.status.updateRevision
                    and (.metadata | .annotations["quorate/replicas"] != null
                        or .labels["app.kubernetes.io/component"] != "storage")) } ]
        | sort_by(.order, .name) | map(select(.ready | not) | .name) as $unready
        | first(.[] | select(.outdated and ($unready - [.name] == [] or (.running | not)))
                | "replace \(.name) \(.uid)") // if $unready == [] then "done"
                else "wait for \($unready | join(", ")) to be ready" end
        | if $sets != [] and all($sets[]; .metadata.annotations["quorate/revision"] == $revision
                and .status.observedGeneration == .metadata.generation) then .
          else "wait for the StatefulSets of revision \($revision)" end'
}

# Prints the name and the wanted size of each claim that is smaller.
small_claims() {
    jq --raw-output --slurp '
        def bytes: capture("(?<number>[0-9]+)(?<unit>.*)")
            | (.number | tonumber) * ({Mi: pow(2; 20), Gi: pow(2; 30), Ti: pow(2; 40)}[.unit] // infinite);
        INDEX(.[0].items[]; .metadata.name) as $sets | .[1].items[]
        | $sets[.metadata.labels["quorate/set"]].metadata.annotations["quorate/size"] as $size
        | select(($size | bytes) > (.spec.resources.requests.storage | bytes))
        | "\(.metadata.name) \($size)"'
}

quorate preflight --config /etc/quorate/quorate.toml --config-only
last=""
# A failed request is repeated, because the API server may be down for longer than a Job retries.
while sleep 2; do
    step=$({ sets && list api/v1 pods; } | next_step) || continue
    # A pod may not become ready before its disk has grown.
    small=$({ sets && list api/v1 persistentvolumeclaims; } | small_claims) || continue
    refusal=""
    while read -r name size && [ -n "$name" ]; do
        response=$(api "api/v1/$namespace/persistentvolumeclaims/$name" --request PATCH \
            --header 'Content-Type: application/merge-patch+json' \
            --data '{"spec": {"resources": {"requests": {"storage": "'"$size"'"}}}}' 2>/dev/null) ||
            refusal="cannot grow $name to $size: $(jq --raw-output .message <<<"$response")"
    done <<<"$small"
    read -r action name uid <<<"$step"
    [ "$step" = "$last" ] || echo "$step"
    last=$step
    case $action in
        done) break ;;
        replace)
            api "api/v1/$namespace/pods/$name" --request DELETE --output /dev/null \
                --header 'Content-Type: application/json' --data '{"preconditions": {"uid": "'"$uid"'"}}' ||
                continue
            ;;
    esac
done
list api/v1 pods | jq --raw-output '.items[].metadata | select(.annotations["quorate/replicas"] == null)
    | "\(.name) is from the chart 0.1.0. Hint: see docs/operating/kubernetes.md"'
[ -z "$refusal" ] || { echo "$refusal" >&2; exit 1; }
