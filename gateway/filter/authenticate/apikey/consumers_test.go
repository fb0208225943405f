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

// consumerOf returns the name of the consumer (client) who owns an API key, or "". A parsed Secret is split into pages, and the first byte
// of the key's SHA-256 digest selects the page. page.Digests is a Base64-encoded list of records. Each record is a digest, followed by the
// offset of the consumer's name in page.Names. The name ends at a space.
func consumerOf(parsed parsedSecret, key string) string {
	digest := sha256.Sum256([]byte(key))
	page := parsed.pages[int(digest[0])%len(parsed.pages)]
	records, _ := base64.StdEncoding.DecodeString(string(page.Digests))
	at := bytes.Index(records, digest[:])
	if at < 0 {
		return ""
	}
	nameOffset := binary.BigEndian.Uint32(records[at+sha256.Size:])
	name, _, _ := strings.Cut(string(page.Names[nameOffset:]), " ")
	return name
}

func TestUTF16NeedsAByteOrderMark(t *testing.T) {
	wide := func(ascii string) string { return strings.Join(strings.Split(ascii, ""), "\x00") + "\x00" }
	parsed, err := readConsumers(map[string][]byte{
		"ann": []byte("\xff\xfe" + wide("the-long-key-of-ann\r\n")), "bob": []byte(wide("the-long-key-of-bob")),
	})
	if err != nil || consumerOf(parsed, "the-long-key-of-ann") != "ann" || consumerOf(parsed, "the-long-key-of-bob") != "" {
		t.Fatalf("want only the key of ann, got the error %v and the warnings %q", err, parsed.warnings)
	}
	if len(parsed.warnings) != 1 || !strings.Contains(parsed.warnings[0], "UTF-16 without a byte order mark") {
		t.Errorf("got the warnings %q, want one that names the encoding", parsed.warnings)
	}
}

func TestInvalidEntriesDoNotAffectOtherConsumers(t *testing.T) {
	parsed, err := readConsumers(map[string][]byte{
		// ann's value has a byte order mark, Windows line endings, an empty line, indentation and a repeated key. All of that is accepted.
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
	for key, want := range map[string]string{
		"the-first-key-of-ann":  "ann",
		"the-second-key-of-ann": "ann",
		"the-key-of-bob":        "bob",
		"the-key-of-cid":        "cid",
		"the-own-key-of-dan":    "dan",
		"short":                 "fay",

		"":                          "",
		"MIIBlTCCATugAwIBAgIU":      "", // a line of the certificate
		"sha256:0123":               "", // a truncated digest
		"one-key-for-two-consumers": "", // both dan and eve have this key
		"the-key-of-a-wrong-name":   "", // The consumer's name has a space.

		// A digest must not work as a key.
		fmt.Sprintf("sha256:%X", sha256.Sum256([]byte("the-key-of-bob"))): "",
	} {
		if got := consumerOf(parsed, key); got != want {
			t.Errorf("%q belongs to %q, want %q", key, got, want)
		}
	}
	// There is one warning for each kind of problem: the invalid entries ("a b", ca.crt and cut), the shared key (dan and eve), and the
	// short key, which still works.
	wantPrefixes := []string{
		`consumer "a b" and 2 more: the value is invalid`, `consumer "dan" and 1 more: a key that several`, `consumer "fay": a key is short`,
	}
	if !slices.EqualFunc(parsed.warnings, wantPrefixes, strings.HasPrefix) {
		t.Errorf("got the warnings %q, want them to begin with %q", parsed.warnings, wantPrefixes)
	}
}

func TestASecretWithoutKeysAdmitsNobody(t *testing.T) {
	parsed, err := readConsumers(nil)
	if err != nil {
		t.Fatal(err)
	}
	if len(parsed.warnings) != 1 {
		t.Errorf("got the warnings %q, want exactly one", parsed.warnings)
	}
	if got := consumerOf(parsed, ""); got != "" {
		t.Errorf("the empty key belongs to %q, want nobody", got)
	}
}

// The proxy receives only the pages that have changed. So replacing one of 100,000 keys must leave almost all pages as they are.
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
	// A page's name is a hash of its content. Only the page of the old key and the page of the new key may change.
	changed := slices.DeleteFunc(slices.Clone(after.pageNames), func(name string) bool { return slices.Contains(before.pageNames, name) })
	if len(changed) == 0 || len(changed) > 2 {
		t.Errorf("%d of %d pages have changed, want 1 or 2", len(changed), len(after.pageNames))
	}
	if got := consumerOf(after, "the-new-key-of-seven"); got != "consumer-7" {
		t.Errorf("the new key belongs to %q, want consumer-7", got)
	}
	if got := consumerOf(after, fmt.Sprintf("key-%020d", 7)); got != "" {
		t.Errorf("the old key belongs to %q, want nobody", got)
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
