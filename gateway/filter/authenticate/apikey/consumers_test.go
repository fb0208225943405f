package apikey

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// consumerOf returns the name of the consumer who owns an API key, or "". The first byte of the key's digest selects a page.
// In that page, the digest is followed by the offset of the name.
func consumerOf(parsed parsedSecret, key string) string {
	digest := sha256.Sum256([]byte(key))
	page := parsed.pages[int(digest[0])%len(parsed.pages)]
	records, _ := base64.StdEncoding.DecodeString(string(page.Digests))
	at := bytes.Index(records, digest[:])
	if at < 0 {
		return ""
	}
	name, _, _ := strings.Cut(string(page.Names[binary.BigEndian.Uint32(records[at+sha256.Size:]):]), " ")
	return name
}

func TestInvalidEntriesDoNotAffectOtherConsumers(t *testing.T) {
	parsed, err := readConsumers(map[string][]byte{
		"ann":    []byte("\ufeffthe-first-key-of-ann\r\n\r\n  the-second-key-of-ann\nthe-first-key-of-ann"),
		"bob":    fmt.Appendf(nil, "sha256:%X\n", sha256.Sum256([]byte("the-key-of-bob"))),
		"ca.crt": []byte("-----BEGIN CERTIFICATE-----\nMIIBlTCCATugAwIBAgIU\n-----END CERTIFICATE-----\n"),
		"cid":    fmt.Appendf(nil, "SHA256:%X", sha256.Sum256([]byte("the-key-of-cid"))),
		"cut":    []byte("sha256:0123"),
		"dan":    []byte("one-key-for-two-consumers\nthe-own-key-of-dan"),
		"eve":    []byte("one-key-for-two-consumers"),
		"fay":    []byte("short"),
		"a b":    []byte("the-key-of-a-wrong-name"),
	})
	if err != nil {
		t.Fatal(err)
	}
	// Each presented key maps to the expected consumer, or to "" if it must be rejected.
	for key, want := range map[string]string{
		"the-first-key-of-ann": "ann", "the-second-key-of-ann": "ann", "the-key-of-bob": "bob", "the-own-key-of-dan": "dan", "short": "fay",
		"the-key-of-cid": "cid",
		"":               "", "MIIBlTCCATugAwIBAgIU": "", "sha256:0123": "", "one-key-for-two-consumers": "", "the-key-of-a-wrong-name": "",
		fmt.Sprintf("sha256:%X", sha256.Sum256([]byte("the-key-of-bob"))): "",
	} {
		if got := consumerOf(parsed, key); got != want {
			t.Errorf("%q belongs to %q, want %q", key, got, want)
		}
	}
	wantPrefixes := []string{
		`consumer "a b" and 2 more: the value is invalid`, `consumer "dan" and 1 more: a key that several`, `consumer "fay": a key is short`,
	}
	if !slices.EqualFunc(parsed.warnings, wantPrefixes, strings.HasPrefix) {
		t.Errorf("%q", parsed.warnings)
	}
}

func TestASecretWithoutKeysAdmitsNobody(t *testing.T) {
	if parsed, err := readConsumers(nil); err != nil || len(parsed.warnings) != 1 || consumerOf(parsed, "") != "" {
		t.Errorf("%+v, %v", parsed, err)
	}
}

func TestAChangedKeyChangesFewPages(t *testing.T) {
	data := map[string][]byte{}
	for i := range 100_000 {
		data[fmt.Sprint("consumer-", i)] = fmt.Appendf(nil, "key-%020d", i)
	}
	before, err := readConsumers(data)
	if err != nil {
		t.Fatal(err)
	}
	data["consumer-7"] = []byte("the-new-key-of-seven")
	after, _ := readConsumers(data)
	changed := slices.DeleteFunc(slices.Clone(after.pageNames), func(name string) bool { return slices.Contains(before.pageNames, name) })
	if len(changed) == 0 || len(changed) > 2 || consumerOf(after, "the-new-key-of-seven") != "consumer-7" ||
		consumerOf(after, fmt.Sprintf("key-%020d", 7)) != "" {
		t.Errorf("%d of %d pages have changed", len(changed), len(after.pageNames))
	}
}

// All of these digests begin with the same byte, so they land on one page, which exceeds the size limit.
func TestChosenDigestsCannotOverfillAPage(t *testing.T) {
	var lines []byte
	for i := range 20_000 {
		lines = fmt.Appendf(lines, "sha256:%064x\n", i)
	}
	if _, err := readConsumers(map[string][]byte{"ann": lines}); err == nil {
		t.Error("got no error for a page that is too large to be pushed")
	}
}
