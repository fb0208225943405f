package gossip

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestSecretIsRedactedInLogsJSONAndFmt(t *testing.T) {
	s := NewSecret()
	var log strings.Builder
	slog.New(slog.NewTextHandler(&log, nil)).Info("x", "secret", s, "list", []Secret{s})
	b, err := json.Marshal(map[string]any{"secret": s, "list": []Secret{s}})
	if err != nil {
		t.Fatal(err)
	}
	outputs := []string{log.String(), string(b)}
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%d"} {
		outputs = append(outputs, fmt.Sprintf(verb, s), fmt.Sprintf(verb, struct{ S Secret }{s}), fmt.Sprintf(verb, []Secret{s}))
	}
	raw := s.raw
	for _, text := range outputs {
		if strings.Contains(text, s.Reveal()) || strings.Contains(text, raw) || strings.Contains(text, fmt.Sprintf("%x", raw)) {
			t.Errorf("shows the secret: %s", text)
		}
	}
}

func TestSecretEncodingAndDerivedValues(t *testing.T) {
	s := NewSecret()
	parsed, err := ParseSecret(s.Reveal())
	if err != nil || parsed != s {
		t.Fatalf("the parsed secret differs from the original; error: %v", err)
	}
	if s.ID() == NewSecret().ID() || len(s.ID()) != 8 {
		t.Errorf("ID %s, want 8 characters that differ between secrets", s.ID())
	}
	if string(s.Key("gossip")) == string(s.Key("heartbeat")) || len(s.Key("gossip")) != 32 {
		t.Error("want a different 32-byte key for each label")
	}
	// None of these decodes to exactly 32 bytes. For example, 44 characters without padding give 33.
	for _, bad := range []string{"", "abc", strings.Repeat("A", 44), s.Reveal() + "A", s.Reveal()[1:]} {
		if _, err := ParseSecret(bad); err == nil {
			t.Errorf("%q: accepted", bad)
		}
	}
}

const (
	knownGossipKey    = "81dc7f1607fb1547ad95c8fd216715e0348c80f9c1452538a8ada5a43a5e46e8"
	knownHeartbeatKey = "c2bdf191694f149036c75f006a0202c413f345f5a14455cf5378081e7832d413"
)

// The key derivation must never change, because hosts of different releases have to derive the same keys.
// The expected keys were checked with a second implementation of RFC 5869 (openssl kdf HKDF, SHA-256, no salt).
func TestKeyDerivationIsStable(t *testing.T) {
	s := Secret{strings.Repeat("\x01", secretBytes)}
	if got, want := fmt.Sprintf("%x", s.Key("gossip")), knownGossipKey; got != want {
		t.Errorf("key %s, want %s", got, want)
	}
	if got, want := fmt.Sprintf("%x", s.Key("heartbeat")), knownHeartbeatKey; got != want {
		t.Errorf("key %s, want %s", got, want)
	}
}

func TestSecretFilePermissions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	s := NewSecret()
	if err := WriteSecretFile(path, s); err != nil {
		t.Fatal(err)
	}
	if err := WriteSecretFile(path, s); !errors.Is(err, os.ErrExist) {
		t.Errorf("writing over an existing file: %v, want ErrExist", err)
	}
	// The owner may read and write the file, and its group may read it. Any further permission must be refused.
	for mode, wantAccepted := range map[os.FileMode]bool{
		0o600: true, 0o640: true, 0o400: true, 0o440: true, 0o644: false, 0o660: false, 0o604: false, 0o700: false,
	} {
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		got, err := ReadSecretFile(path)
		if wantAccepted {
			if err != nil || len(got) != 1 || got[0] != s {
				t.Errorf("mode %04o: %d secrets, %v; want the written secret", mode, len(got), err)
			}
		} else if err == nil || !strings.Contains(err.Error(), "chmod 0640 "+path) {
			t.Errorf("mode %04o: error %v does not say what to run", mode, err)
		}
	}
	if _, err := ReadSecretFile(t.TempDir()); err == nil {
		t.Error("a folder is read as a secret")
	}
}

func TestInvalidKeyringsAreRejected(t *testing.T) {
	good := NewSecret().Reveal() // a valid line; good[1:] is one character too short
	fiveSecrets := good
	for range 4 {
		fiveSecrets += "\n" + NewSecret().Reveal()
	}
	for text, want := range map[string]string{
		"":                                     "no secret",
		"# only a comment\n":                   "no secret",
		good + "\nfoo bar\n":                   "line 2: the line is neither a secret nor an entry",
		"# x\n\n" + good[1:] + "\n":            "line 3: no secret: write 32 bytes in base64",
		good + "\nretired 12345678 yesterday":  "line 2: the time is invalid",
		good + "\nturn -1":                     "line 2: the keyword 'turn' must be followed by a number",
		good + "\nretired xyz 2026-01-01T0:0Z": "line 2: the line is neither",
		fiveSecrets:                            "5 secrets, but the limit is 4",
	} {
		_, err := parseKeyring(text)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: error %v, want %q", text, err, want)
		}
		if err != nil && strings.Contains(err.Error(), good[1:]) {
			t.Errorf("the error shows a secret: %v", err)
		}
	}
}

func TestKeyringRoundTrip(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	k := keyring{
		Secrets: []Secret{NewSecret(), NewSecret()}, Seed: "0123abcd", Turn: 3, Retired: []retiredKey{{"aaaaaaaa", at}, {"bbbbbbbb", at}},
	}
	got, err := parseKeyring(k.text())
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(k, got, cmp.AllowUnexported(Secret{})); diff != "" {
		t.Error(diff)
	}
}

func FuzzKeyring(f *testing.F) {
	s := Secret{strings.Repeat("s", secretBytes)}
	f.Add(keyring{Secrets: []Secret{s}, Seed: "x", Turn: 9, Retired: []retiredKey{{"aaaaaaaa", time.Unix(0, 0).UTC()}}}.text())
	f.Add("turn 1\nseed\n")
	f.Fuzz(func(t *testing.T, text string) {
		k, err := parseKeyring(text)
		if err != nil {
			return
		}
		again, err := parseKeyring(k.text())
		if err != nil {
			t.Fatalf("written as %q, which is refused: %v", k.text(), err)
		}
		if diff := cmp.Diff(k, again, cmp.AllowUnexported(Secret{})); diff != "" {
			t.Fatal(diff)
		}
	})
}

// The keyring file takes precedence, unless the operator has changed the configured secret or the file is damaged.
//
// Each call of startWith simulates a start of the daemon with the given configured secrets.
func TestTheKeyringFileAndTheConfiguredSecret(t *testing.T) {
	first, second := NewSecret(), NewSecret()
	path := filepath.Join(t.TempDir(), "keyring")
	log := slog.New(slog.DiscardHandler)
	startWith := func(configured ...Secret) keyring {
		t.Helper()
		k, err := openKeyring(path, configured, log)
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	if k := startWith(first); k.Secrets[0] != first {
		t.Error("a new keyring does not begin with the configured secret")
	}
	// Simulate a completed rotation from the first secret to the second. Seed records that the configured secret was `first`, so a start with
	// `first` does not count as a change by the operator.
	rotated := keyring{Secrets: []Secret{second}, Seed: joinSecretIDs([]Secret{first}), Turn: 1}
	rotated.retire(first.ID(), time.Unix(1000, 0).UTC())
	if err := writeKeyring(path, rotated); err != nil {
		t.Fatal(err)
	}
	if k := startWith(first); k.Secrets[0] != second || len(k.Secrets) != 1 {
		t.Error("a secret that was retired came back by a restart")
	}
	if k := startWith(); k.Secrets[0] != second || k.Seed != rotated.Seed {
		t.Error("without a configured secret, the keyring is not used as it is")
	}
	// The operator configures a new secret. It must come first, the previous secret must stay valid, and the version (Turn) must rise.
	third := NewSecret()
	k := startWith(third)
	if len(k.Secrets) != 2 || k.Secrets[0] != third || k.Secrets[1] != second {
		t.Errorf("after a manual change, the secrets are %s, want the new one and then the previous one", joinSecretIDs(k.Secrets))
	}
	if k.Turn != 2 {
		t.Errorf("after a manual change, the keyring version is %d, want 2", k.Turn)
	}
	if again := startWith(third); again.Turn != 2 {
		t.Errorf("a restart with the same secret changed the keyring version to %d", again.Turn)
	}
	// The operator goes back to the first secret. That must undo its retirement.
	if _, retired := startWith(first).retiredAt(first.ID()); retired {
		t.Error("the operator has gone back to the first secret, but hosts that use it are still refused because it was once retired")
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
	if err := os.WriteFile(path, []byte("garbage"), 0o600); err != nil {
		t.Fatal(err)
	}
	if k := startWith(first); k.Secrets[0] != first {
		t.Error("a damaged keyring is not replaced by the configured secret")
	}
	if b, err := os.ReadFile(path + ".refused"); err != nil || string(b) != "garbage" {
		t.Errorf("the damaged keyring was not put aside: %q, %v", b, err)
	}
}

// A keyring file from the first release must stay readable. In this sample, the configured secret (ID bfedfa2b) has been retired.
// The secrets are test data.
func TestTheKeyringOfTheFirstRelease(t *testing.T) {
	dir := t.TempDir()
	secretPath, keyringPath := filepath.Join(dir, "gossip.key"), filepath.Join(dir, "gossip.keyring")
	if err := os.CopyFS(dir, os.DirFS("testdata/first-release")); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{secretPath, keyringPath} {
		if err := os.Chmod(path, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	configured, err := ReadSecretFile(secretPath)
	if err != nil {
		t.Fatal(err)
	}
	k, err := openKeyring(keyringPath, configured, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if _, retired := k.retiredAt("bfedfa2b"); !retired {
		t.Errorf("the retired keys are %v, want bfedfa2b among them", k.Retired)
	}
	const wantIDs = "9efa711d,9e685967"
	if got := joinSecretIDs(k.Secrets); got != wantIDs || k.Turn != 1 {
		t.Errorf("got the secrets %s in version %d, want %s in version 1", got, k.Turn, wantIDs)
	}
}
