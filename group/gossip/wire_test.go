package gossip

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"io"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// A greeting comes from an unauthenticated certificate, so one that is accepted must be safe to log.
func FuzzGreeting(f *testing.F) {
	f.Add("c", "h", "0123abcd", "")
	f.Add("c", "\x00", "0123abcd", "\n")
	f.Fuzz(func(t *testing.T, cluster, host, keyID, retiredAt string) {
		if (greeting{Cluster: cluster, Host: host, KeyID: keyID, RetiredAt: retiredAt}).validate() != nil {
			return
		}
		for _, text := range []string{cluster, host, keyID, retiredAt} {
			if len(text) > maxNameLength || strings.ContainsAny(text, "\n\r\x00\x1b") {
				t.Fatalf("accepted an unsafe name: %q", text)
			}
		}
	})
}

// The second seed announces 255 bytes that never follow.
func FuzzLabel(f *testing.F) {
	f.Add([]byte{labelMarker, 1, 'x', 0})
	f.Add([]byte{labelMarker, 255})
	f.Fuzz(func(t *testing.T, b []byte) {
		if label := parseLabel(b); label != "" && !bytes.Contains(b, []byte(label)) {
			t.Fatalf("label %q", label)
		}
		if len(parseMeta(b)) > len(b) {
			t.Fatal("the parsed metadata is longer than the input")
		}
	})
}

// The expected value is "KIND PEER" for a condition, "logged" for a line that goes to headgate's log, and "" for a line that is dropped.
// The test writes each line twice, and the log may have it only once.
func TestMemberlistLogLinesBecomeConditions(t *testing.T) {
	for line, want := range map[string]string{
		"[ERR] memberlist: Decrypt packet failed: no installed keys could decrypt the message from=10.0.0.3:7946": "WrongKey 10.0.0.3",
		"[ERR] memberlist: failed to receive: no installed keys could decrypt the message " +
			"from=[fe80::1%eth0]:4711": "WrongKey fe80::1%eth0",
		"[ERR] memberlist: failed to receive: encryption is configured but remote state is not encrypted from=10.0.0.3:1": "WrongKey 10.0.0.3",
		"[WARN] memberlist: Was able to connect to beta over TCP but UDP probes failed, network may be misconfigured":     "UDPBlocked beta",
		"[ERR] memberlist: Conflicting address for a. Mine: 10.0.0.1:7946 Theirs: 10.0.0.2:7946 Old state: 0":             "",
		"[DEBUG] memberlist: Stream connection from=10.0.0.3:4711":                                                        "",
		"[INFO] memberlist: Suspect beta has failed, no acks received":                                                    "",
		"[ERR] memberlist: Failed to send gossip to 10.0.0.3:7946: write udp: network is unreachable":                     "logged",
		"[ERR] memberlist: failed to receive: read tcp 10.0.0.1:7946->10.0.0.3:1: i/o timeout from=10.0.0.3:1":            "logged",
	} {
		var log strings.Builder
		got := ""
		writer := &memberlistLogWriter{
			log: slog.New(slog.NewTextHandler(&log, nil)), lastLogged: map[string]time.Time{},
			recordCondition: func(k Kind, peer, _ string) { got = string(k) + " " + peer },
		}
		for range 2 {
			if _, err := io.WriteString(writer, line+"\n"); err != nil {
				t.Fatal(err)
			}
		}
		if got == "" && log.Len() > 0 {
			got = "logged"
			if n := strings.Count(log.String(), "\n"); n != 1 {
				t.Errorf("%s: %d lines at once", line, n)
			}
		}
		if got != want {
			t.Errorf("%s\nbecame %q, want %q", line, got, want)
		}
	}
}

// When two processes have the same host name, exactly one must lose the clash and refuse to serve. The two results must always differ, even
// if the processes are almost equally old, or already refuse to serve.
func TestExactlyOneProcessLosesNameClash(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		age := time.Duration(rapid.Int64Range(0, int64(1000*time.Second)).Draw(t, "ageA"))
		difference := time.Duration(rapid.Int64Range(int64(-5*time.Second), int64(5*time.Second)).Draw(t, "difference"))
		a := clashParty{instance: rapid.Uint64().Draw(t, "a"), age: age}
		b := clashParty{instance: rapid.Uint64().Draw(t, "b"), age: age + difference}
		a.refusesToServe, b.refusesToServe = rapid.Bool().Draw(t, "refusedA"), rapid.Bool().Draw(t, "refusedB")
		if a.instance == b.instance {
			t.Skip("one process")
		}
		if losesClash(a, b) == losesClash(b, a) {
			t.Fatalf("%+v and %+v both win or both lose", a, b)
		}
	})
}

func TestYoungerProcessLosesNameClash(t *testing.T) {
	old, young := clashParty{instance: 1, age: time.Hour}, clashParty{instance: 2, age: time.Minute}
	if losesClash(old, young) || !losesClash(young, old) {
		t.Error("want only the younger process to lose")
	}
	// A process that already refuses to serve loses even if it is older.
	old.refusesToServe = true
	if !losesClash(old, young) {
		t.Error("a process that already refuses to serve wins against a serving process")
	}
}

// The expected value is "HOST PORT", or "!" for an invalid address.
func TestSplitPeer(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.2":         "10.0.0.2 7946",
		"10.0.0.2:1":       "10.0.0.2 1",
		"fd00::2":          "fd00::2 7946",
		"[fd00::2]":        "fd00::2 7946",
		"[fd00::2]:5":      "fd00::2 5",
		"edge.example.com": "edge.example.com 7946",
		"edge:99":          "edge 99",

		"": "!", "edge:0": "!", "edge:99999": "!", "edge:x": "!", "a b": "!", "http://edge": "!", "10.0.0.2:0": "!",
	} {
		const portIfOmitted = 7946
		host, port, err := splitPeer(text, portIfOmitted)
		got := host + " " + strconv.Itoa(int(port))
		if err != nil {
			got = "!"
		}
		if got != want {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}

// Each step must be idempotent, and must never remove the key in use.
func TestStepsOfARotation(t *testing.T) {
	oldSecret, newSecret := NewSecret(), NewSecret()
	ring := keyring{Secrets: []Secret{oldSecret}, Seed: "s"}
	applyTwice := func(what string, f func(keyring) (keyring, error)) {
		t.Helper()
		for range 2 {
			var err error
			if ring, err = f(ring); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
		}
	}
	expectKeyring := func(turn uint64, secrets ...Secret) {
		t.Helper()
		if joinSecretIDs(ring.Secrets) != joinSecretIDs(secrets) || ring.Turn != turn || ring.Seed != "s" {
			t.Fatalf("keys %s, turn %d; want %s, turn %d", joinSecretIDs(ring.Secrets), ring.Turn, joinSecretIDs(secrets), turn)
		}
	}
	applyTwice("accept", func(k keyring) (keyring, error) { return acceptKey(k, newSecret) })
	expectKeyring(0, oldSecret, newSecret)
	if _, err := acceptKey(ring, NewSecret()); err == nil {
		t.Error("a third key is accepted before the rotation is finished")
	}
	// The old key is still in use, so it cannot be retired yet. The ID names the key to keep.
	if _, err := retireOtherKeys(ring, newSecret.ID(), time.Now()); err == nil {
		t.Error("the key in use is retired")
	}
	applyTwice("use", func(k keyring) (keyring, error) { return useKey(k, newSecret.ID(), time.Now()) })
	expectKeyring(1, newSecret, oldSecret)
	if _, err := forgetKey(ring, newSecret.ID()); err == nil {
		t.Error("the key in use is forgotten")
	}
	applyTwice("retire", func(k keyring) (keyring, error) { return retireOtherKeys(k, newSecret.ID(), time.Now()) })
	expectKeyring(1, newSecret)
	if _, ok := ring.retiredAt(oldSecret.ID()); !ok {
		t.Error("the old key is not noted as retired")
	}
	if _, err := useKey(ring, oldSecret.ID(), time.Now()); err == nil {
		t.Error("a retired key is used again")
	}
	// A retired key can be accepted again explicitly. It is not in use then, so it can also be forgotten.
	applyTwice("accept the old one again", func(k keyring) (keyring, error) { return acceptKey(k, oldSecret) })
	if _, retired := ring.retiredAt(oldSecret.ID()); retired {
		t.Error("a valid key is noted as retired")
	}
	applyTwice("forget", func(k keyring) (keyring, error) { return forgetKey(k, oldSecret.ID()) })
	expectKeyring(1, newSecret)
}

func TestStatusJSONContainsNoSecret(t *testing.T) {
	// The key is printable, so that JSON escaping cannot disguise a leak of its raw bytes.
	secret := Secret{strings.Repeat("k", secretBytes)}
	host := startHost(t, hostSpec{name: "a", secret: secret})
	status, err := json.Marshal(host.Status())
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(status), secret.ID()) {
		t.Errorf("the status lacks the key ID %s: %s", secret.ID(), status)
	}
	for encoding, text := range map[string]string{
		"raw":    secret.raw,
		"base64": strings.TrimRight(secret.Reveal(), "="),
		"hex":    hex.EncodeToString([]byte(secret.raw)),
	} {
		if strings.Contains(string(status), text) {
			t.Errorf("the status contains the secret (%s): %s", encoding, status)
		}
	}
}
