# shellcheck shell=sh
# Calls one function of a DNS provider of acme.sh. headgate runs this text with sh -c, and passes:
#
#   $0  the path of acme.sh                 $3  the record's name, without the final dot
#   $1  the path of the provider's script   $4  the record's value
#   $2  the function, such as dns_cf_add
#
# HOME is a private folder that lasts from adding a record until removing it. The credentials are environment variables, and
# HEADGATE_CREDENTIALS lists their names.

headgate_script=$1
headgate_function=$2
headgate_name=$3
headgate_value=$4

# acme.sh chooses its paths while it is loaded, so these must be set first.
export LE_WORKING_DIR="$HOME" TMPDIR="$HOME" ACCOUNT_CONF_PATH=/dev/null DOMAIN_CONF=/dev/null NO_TIMESTAMP=1

# Without arguments, acme.sh defines its functions and prints its help.
set --
# shellcheck source=/dev/null
. "$0" >/dev/null

# acme.sh saves settings as lines of shell code, and runs those lines to read them. A password with a quote in it would be executed.
# These replacements keep each setting in a file of its own, as plain data. They never save the credentials, which every call gets anew.
# The first argument, acme.sh's configuration file, is not used.
_save_conf() {
  case " $HEADGATE_CREDENTIALS " in
    *" ${2#SAVED_} "*) ;;
    *) printf '%s' "$3" >"$HOME/setting-$2" ;;
  esac
}
_read_conf() {
  [ ! -f "$HOME/setting-$2" ] || cat "$HOME/setting-$2"
}
_clear_conf() {
  rm -f "$HOME/setting-$2"
}

_initpath

# shellcheck source=/dev/null
. "$headgate_script"
"$headgate_function" "$headgate_name" "$headgate_value"
