package boot

import (
	"fmt"
	"path/filepath"
	"testing"

	"headgate/test/kit/product"
)

// signedVersion is higher than all other versions, so installing the signed package is an upgrade.
const signedVersion = "999.0.0"

type signingKey struct{ secretFile, passphrase, public string }

var noKey signingKey

func newSigningKey(t *testing.T) signingKey {
	t.Helper()
	return newSigningKeyValidFor(t, "never")
}

// lifetime is in GnuPG's syntax, such as "2y".
func newSigningKeyValidFor(t *testing.T, lifetime string) signingKey {
	t.Helper()
	const passphrase = "open sesame"
	home := t.TempDir()
	product.Must(t, shell(t.Context(), home, `export GNUPGHOME=$PWD; trap 'gpgconf --kill gpg-agent' EXIT
		gpg=(gpg --batch --pinentry-mode loopback --passphrase "$1" --armor)
		"${gpg[@]}" --quick-generate-key packages@headgate.invalid rsa2048 sign "$2"
		"${gpg[@]}" --export-secret-keys >secret.asc
		"${gpg[@]}" --export >public.asc`, passphrase, lifetime))
	return signingKey{filepath.Join(home, "secret.asc"), passphrase, product.Read(t, filepath.Join(home, "public.asc"))}
}

func (k signingKey) exportScript() string {
	return fmt.Sprintf("export SIGNING_KEY=%q NFPM_PASSPHRASE=%q", k.secretFile, k.passphrase)
}

func (l lab) buildSignedPackages(t *testing.T, key signingKey) lab {
	t.Helper()
	signed := l.rebuild(t, signedVersion, key.exportScript())
	// A deb is an ar archive. Its member _gpgorigin is a signature over the other three members.
	err := shell(t.Context(), filepath.Dir(key.secretFile),
		`ar x "$1" && cat debian-binary control.tar.gz data.tar.gz | gpg --homedir . --no-autostart --verify _gpgorigin -`,
		signed.deb(signedVersion))
	if err != nil {
		t.Errorf("the signature of the deb: %v", err)
	}
	return signed
}
