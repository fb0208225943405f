# shellcheck shell=bash
# Signs files with the secret OpenPGP key in the file SIGNING_KEY, whose passphrase is in NFPM_PASSPHRASE. Without a key, these functions
# do nothing. The script that sources this file defines die, and calls forget_key when it exits.

keyring=

run_gpg() { gpg --homedir "$keyring" --batch --quiet --armor "$@"; }

# The secret key goes into a private folder, and never into one that a web server may be serving.
import_key() {
  [ -n "${SIGNING_KEY:-}" ] || return 0
  keyring=$(mktemp -d)
  local keys
  run_gpg --import "$SIGNING_KEY" && keys=$(run_gpg --with-colons --list-secret-keys) && [ "$(grep -c '^sec:' <<<"$keys")" = 1 ] ||
    die "SIGNING_KEY must name a file with exactly one secret key: write it with 'gpg --armor --export-secret-keys KEY_ID'"
  # Hosts copy the public key once. On the date in that copy, apt stops offering new releases, even if the key was extended in time.
  # The fields are the validity (2), the expiry (7) and the capabilities (12). An expired or revoked subkey is never used.
  awk -F: '$7 != "" && ($1 == "sec" || $1 == "ssb" && $2 !~ /[er]/ && $12 ~ /s/) { exit 1 }' <<<"$keys" ||
    die "SIGNING_KEY has an expiry date, after which hosts would get no more upgrades: run 'gpg --quick-set-expire FINGERPRINT never'," \
      "the same with '*' at its end for the subkeys, and export the key again"
  # Otherwise a wrong passphrase shows only after minutes of compiling, in an error of nfpm that suggests a damaged key.
  : >"$keyring/trial"
  sign --detach-sign "$keyring/trial"
}

forget_key() {
  [ -n "$keyring" ] || return 0
  gpgconf --homedir "$keyring" --kill gpg-agent || true
  rm -rf "$keyring"
}

sign() {
  [ -n "${SIGNING_KEY:-}" ] || return 0
  # Other users could read a passphrase among the arguments.
  run_gpg --pinentry-mode loopback --passphrase-fd 0 --digest-algo SHA256 "$@" <<<"${NFPM_PASSPHRASE:-}" ||
    die "SIGNING_KEY cannot sign: check that NFPM_PASSPHRASE is its passphrase"
}
