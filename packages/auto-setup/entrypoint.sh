#!/bin/bash
# The entrypoint of the image that replaces temporalio/auto-setup. It translates that image's variables into Mainstay's,
# says what it does with each, and becomes the server. Mainstay's own variables and file win.
#
# Values of variables may be passwords, so only their names are printed.

set -eu

readonly DEFAULT_DYNAMIC_CONFIG=/etc/temporal/config/dynamicconfig/docker.yaml
readonly CUSTOM_ATTRIBUTES=(
    CustomKeywordField=Keyword CustomStringField=Text CustomTextField=Text CustomIntField=Int
    CustomDatetimeField=Datetime CustomDoubleField=Double CustomBoolField=Bool
)

# Its keys are the variables that would replace a setting of the file that MAINSTAY_CONFIG names.
declare -A in_file=()

say() {
    echo "mainstay-auto-setup: $*" >&2
}

fail() {
    say "error: $*"
    exit 1
}

# Fills `in_file`. A variable wins over the file, so the image must set none of those. The server reports mistakes in the file.
read_settings_file() {
    local name rest
    [[ -n ${MAINSTAY_CONFIG:-} ]] || return 0

    while read -r name rest; do
        [[ $rest =~ ,\ line\ [0-9]+$ ]] || continue
        name=${name//[.-]/_}
        in_file[MAINSTAY_${name^^}]=true
    done < <(mainstay config show 2>/dev/null)
}

# Sets a variable of Mainstay's, unless it or the file has a value.
set_default() {
    [[ -n ${!1:-}${in_file[$1]:-} ]] || export "$1=$2"
}

# Puts an item in front of a list of Mainstay's, where later items override it.
prepend() {
    if [[ -n ${in_file[$1]:-} ]]; then
        fail "this image would replace a list in $MAINSTAY_CONFIG; move it to the variable $1, to which the image adds its items"
    fi
    export "$1=$2${!1:+,${!1}}"
}

# Prints what becomes of a variable of the replaced image: "refused" or "unused". Nothing if it is obeyed, or is not that image's.
fate_of() {
    case $1 in
        TEMPORAL_TLS_REQUIRE_CLIENT_AUTH)
            if [[ ${!1,,} == false ]]; then echo unused; else echo refused; fi ;;
        TEMPORAL_TLS_FRONTEND_CERT* | TEMPORAL_TLS_FRONTEND_KEY* | TEMPORAL_TLS_SERVER_CERT* | TEMPORAL_TLS_SERVER_KEY* | \
            TEMPORAL_TLS_SERVER_CA_CERT | TEMPORAL_TLS_SERVER_CA_CERT_DATA | TEMPORAL_TLS_CLIENT[12]_CA_CERT* | \
            TEMPORAL_AUTH_AUTHORIZER | TEMPORAL_AUTH_CLAIM_MAPPER | TEMPORAL_JWT_KEY_SOURCE*)
            echo refused ;;
        # These only tune TLS and authentication, which one of the variables above must turn on.
        TEMPORAL_TLS_FRONTEND_* | TEMPORAL_TLS_INTERNODE_* | TEMPORAL_TLS_EXPIRATION_* | TEMPORAL_TLS_REFRESH_INTERVAL | TEMPORAL_JWT_*)
            echo unused ;;
        # There is no database.
        CASSANDRA_* | MYSQL_* | POSTGRES_* | SQL_* | ES_* | VISIBILITY_* | KEYSPACE | DBNAME | DB_PORT | SKIP_SCHEMA_SETUP | SKIP_DB_CREATE)
            echo unused ;;
        # There is one process, which sizes itself.
        NUM_HISTORY_SHARDS | HISTORY_*_PORT | MATCHING_*_PORT | WORKER_*_PORT | FRONTEND_MEMBERSHIP_PORT | INTERNAL_FRONTEND_* | \
            USE_INTERNAL_FRONTEND | PUBLIC_FRONTEND_ADDRESS | TEMPORAL_BROADCAST_ADDRESS)
            echo unused ;;
        PPROF_PORT | STATSD_ENDPOINT | PROMETHEUS_TIMER_TYPE | TEMPORAL_DBG_NETWORK_DELAY_MS)
            echo unused ;;
    esac
}

# Names the variables that have no effect, and stops if one asks for a protection that the server would not have.
check_variables() {
    local name refused=() unused=()
    for name in $(compgen -e); do
        [[ -n ${!name} ]] || continue
        case $(fate_of "$name") in
            refused) refused+=("$name") ;;
            unused) unused+=("$name") ;;
        esac
    done

    if ((${#refused[@]})); then
        fail "these variables ask for TLS or authentication, and this image does not translate them: ${refused[*]}." \
            "Replace them by Mainstay's settings, such as MAINSTAY_TLS_CERT, MAINSTAY_TLS_KEY, MAINSTAY_CLIENT_CA and MAINSTAY_JWT_KEY_SOURCE"
    fi
    if ((${#unused[@]})); then
        say "these variables have no effect: ${unused[*]}"
    fi
}

# Temporal's services can run in containers of their own. Here each such container would be a separate server with its own data.
check_services() {
    local service
    [[ -n ${SERVICES:-} ]] || return 0

    for service in frontend history matching; do
        if [[ ,${SERVICES//[: ]/,}, != *,$service,* ]]; then
            fail "SERVICES lacks $service, and Mainstay is one process; run one container, without SERVICES"
        fi
    done
}

set_addresses() {
    local ip=${BIND_ON_IP:-0.0.0.0} host
    host=$ip
    [[ $ip != *:* ]] || host="[$ip]"

    set_default MAINSTAY_LISTEN "$host:${FRONTEND_GRPC_PORT:-7233}"
    set_default MAINSTAY_HTTP_PORT "${FRONTEND_HTTP_PORT:-7243}"
    # Other containers call this one by the name of its service, which is not known here.
    set_default MAINSTAY_HTTP_ALLOWED_HOSTS '*'

    [[ -n ${PROMETHEUS_ENDPOINT:-} ]] || return 0
    set_default MAINSTAY_METRICS_PORT "${PROMETHEUS_ENDPOINT##*:}"
    # The application's alerts were written for Temporal's exporter.
    set_default MAINSTAY_METRICS_LABELS temporal
    if [[ ${PROMETHEUS_ENDPOINT%:*} != "$host" ]]; then
        say "only the port of PROMETHEUS_ENDPOINT has an effect: metrics are served on the address of the API"
    fi
}

# Serves as the replaced image does, unless a setting of Mainstay's may ask for more.
set_plaintext() {
    local protection=${MAINSTAY_CONFIG:-}${MAINSTAY_CERTS_DIR:-}${MAINSTAY_TLS_CERT:-}${MAINSTAY_TLS_OUTSIDE:-}${MAINSTAY_CLIENT_CA:-}
    protection+=${MAINSTAY_JWT_KEY_SOURCE:-}${MAINSTAY_ACCESS_RULES:-}${MAINSTAY_ADMIN_KEY_HASH:-}${MAINSTAY_INSECURE:-}
    [[ -z $protection ]] || return 0

    export MAINSTAY_INSECURE=true
    say "warning: serves plaintext without authentication, as temporalio/auto-setup does; keep its ports on a trusted network"
}

set_log_level() {
    local level=${LOG_LEVEL:-}
    case ${level,,} in
        '') ;;
        debug | info | warn | error) set_default MAINSTAY_LOG_LEVEL "${level,,}" ;;
        dpanic | panic | fatal) set_default MAINSTAY_LOG_LEVEL error ;;
        *) say "LOG_LEVEL has no effect: it is not debug, info, warn, error or fatal" ;;
    esac
}

set_dynamic_config() {
    if [[ -n ${DYNAMIC_CONFIG_FILE_PATH:-} ]]; then
        set_default MAINSTAY_DYNAMIC_CONFIG_FILE "$DYNAMIC_CONFIG_FILE_PATH"
    elif [[ -e $DEFAULT_DYNAMIC_CONFIG ]]; then
        set_default MAINSTAY_DYNAMIC_CONFIG_FILE "$DEFAULT_DYNAMIC_CONFIG"
    fi
}

# The store that answered filters decides how they match. The rules also go to namespaces that the application registers later.
set_filter_rules() {
    local has_elasticsearch=${ENABLE_ES:-false} rules=default
    case ${DB:-cassandra} in
        postgres*) rules=postgres ;;
        mysql*)
            [[ ${has_elasticsearch,,} == true ]] || say "warning: Mainstay does not have MySQL's rules for filters on Text attributes" ;;
        cassandra) ;;
        *) fail "DB must be postgres12, postgres12_pgx, mysql8 or cassandra" ;;
    esac
    [[ ${has_elasticsearch,,} != true ]] || rules=elasticsearch

    prepend MAINSTAY_NAMESPACE_DATA "mainstay.filterRules=$rules"
    say "by DB and ENABLE_ES, filters in new namespaces follow the $rules rules"
}

declare_namespace() {
    local namespace=${DEFAULT_NAMESPACE:-default} retention=${DEFAULT_NAMESPACE_RETENTION:-} attribute
    if [[ ${SKIP_DEFAULT_NAMESPACE_CREATION:-} == true ]]; then
        say "by SKIP_DEFAULT_NAMESPACE_CREATION nothing is set up, but the namespace \`default\` always exists"
        return
    fi
    [[ $namespace != *[,\"\[\{]* ]] || fail "DEFAULT_NAMESPACE must have no comma, quote or bracket"
    prepend MAINSTAY_NAMESPACE "$namespace"

    # Without the variable no retention is declared, so that an application can set its own without a warning at each start.
    if [[ -n $retention ]]; then
        # Earlier versions of the replaced image took a number of days.
        [[ $retention == *[!0-9]* ]] || retention+=d
        prepend MAINSTAY_NAMESPACE_RETENTION "$namespace:$retention"
    fi

    [[ ${SKIP_ADD_CUSTOM_SEARCH_ATTRIBUTES:-} != true ]] || return 0
    for attribute in "${CUSTOM_ATTRIBUTES[@]}"; do
        prepend MAINSTAY_SEARCH_ATTRIBUTE "$namespace:$attribute"
    done
}

# The replaced container kept nothing, so its compose file or pod has no volume for data.
check_volume() {
    local directory=${MAINSTAY_DATA_DIR:-/data} source point rest nearest='' origin='' kept_until

    # A line has the source directory in its fourth field, the mount point in its fifth, and the file system after a dash.
    if [[ -r /proc/self/mountinfo ]]; then
        while read -r _ _ _ source point rest; do
            if [[ $directory/ == "$point"/* && ${#point} -ge ${#nearest} ]]; then
                nearest=$point origin="$source ${rest#* - }"
            fi
        done </proc/self/mountinfo
    fi

    if [[ -z $nearest ]]; then
        kept_until="is not on a volume: all workflows are lost when the container is replaced"
    elif [[ $origin =~ /volumes/[0-9a-f]{64}/_data ]]; then
        kept_until="is on an anonymous volume: all workflows are lost after \`docker compose down\`"
    elif [[ $origin == *kubernetes.io~empty-dir* || $origin == *" tmpfs "* || $origin =~ /containers/[0-9a-f]{64}/volumes/ ]]; then
        kept_until="is on a temporary volume: all workflows are lost when the pod or container is replaced"
    else
        return 0
    fi
    say "warning: $directory $kept_until. Mount a named volume or a persistent volume claim there"
}

warn_of_old_database() {
    [[ -n ${POSTGRES_SEEDS:-}${MYSQL_SEEDS:-}${CASSANDRA_SEEDS:-} ]] || return 0

    say "warning: the old database is not read. Its workflows and schedules come here only by \`mainstay migrate\`," \
        "from a Temporal server that still runs on it"
}

# The replaced image sets up its namespace only with the argument `autosetup`, which is its default command.
start_server() {
    check_variables
    check_services
    read_settings_file
    set_addresses
    set_plaintext
    set_log_level
    set_dynamic_config
    set_filter_rules
    [[ " $* " != *" autosetup "* ]] || declare_namespace
    check_volume
    warn_of_old_database

    # Probes look for a process of this name.
    exec -a temporal-server mainstay server start
}

case ${1:-autosetup} in
    autosetup | develop)
        start_server "$@" ;;
    # The image of Temporal's development server has `temporal` as its entrypoint.
    server | operator | workflow | -*)
        exec temporal "$@" ;;
    *)
        exec "$@" ;;
esac
