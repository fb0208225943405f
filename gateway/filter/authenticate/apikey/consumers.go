package apikey

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"

	"headgate/gateway/filter"
	"headgate/gateway/problem"
	"headgate/internal/textfile"
)

// This file converts a Secret with API keys into lookup tables, called pages, which the daemon pushes to the nginx workers.

const (
	// pagePrefix starts the name under which a page is pushed. A hash of the page's content follows it.
	pagePrefix = "consumers-"

	minSafeKeyBytes = 16
	maxKeyBytes     = 512

	// offsetBytes is the size of the offset that follows each digest in Consumers.Digests.
	offsetBytes = 4
	// recordBytes is the size of one key in a page, without its consumer's name: the digest and the offset in base64, which needs four
	// characters for three bytes, and the space after the name.
	recordBytes = (sha256.Size+offsetBytes)*4/3 + len(" ")
	// targetPageBytes is the maximum average size of a page. Pages are small because the workers reload a whole page when one key changes.
	targetPageBytes = 256 << 10
	maxPages        = 32
	// maxPageBytes leaves room below the largest value that can be pushed.
	maxPageBytes = 960 << 10
)

// Consumers is one page of API keys, in the form that is pushed to the proxy. A consumer is a named client: in the Secret,
// each entry's name is a consumer, and its value lists that consumer's API keys. A large Secret is split into several pages.
type Consumers struct {
	// Digests is the base64 of the records, sorted by digest. A record is the SHA-256 of a key, followed by four bytes with the offset of its
	// consumer in Names.
	Digests filter.Secret `json:"digests"`
	// Names concatenates the consumers' names, each followed by a space. In "alice bob ", the offset 6 stands for bob.
	Names filter.Secret `json:"names"`
}

// Shared registers Consumers as a type of value that is pushed once for all routes.
func Shared() filter.Shared { return filter.Shared{Prefix: pagePrefix, Prototype: Consumers{}} }

func (c Consumers) Describe() filter.Settings {
	return filter.Settings{}.AddSecret("consumers of apiKey", filter.HashPrefix+string(c.Digests+c.Names))
}

type parsedSecret struct {
	pages     []Consumers
	pageNames []string
	warnings  []string
}

type keyRecord struct {
	digest   [sha256.Size]byte
	consumer string
}

// MayBeKeys reports whether a value of a Secret looks like a list of API keys, with one word on each line.
func MayBeKeys(value []byte) bool {
	const noConsumer = ""
	_, _, valid := appendKeys(nil, noConsumer, value)
	return valid
}

// If any line is invalid, appendKeys appends nothing. For example, the Secret may also hold a public certificate. Its line "-----BEGIN
// CERTIFICATE-----" is invalid, and the base64 lines after it must not become API keys.
func appendKeys(records []keyRecord, consumer string, value []byte) (_ []keyRecord, hasShortKey, valid bool) {
	text, _ := textfile.Decode(value) // digestOfLine rejects the zero bytes that make it fail.
	originalCount := len(records)
	for line := range bytes.Lines(text) {
		line = bytes.TrimSpace(line)
		if len(line) == 0 {
			continue
		}
		digest, isValid := digestOfLine(line)
		if !isValid {
			return records[:originalCount], false, false
		}
		hasShortKey = hasShortKey || len(line) < minSafeKeyBytes // A "sha256:" line is never short, so only plain keys count.
		records = append(records, keyRecord{digest: digest, consumer: consumer})
	}
	return records, hasShortKey, true
}

// A line holds either the key itself, or "sha256:" and 64 hex digits.
func digestOfLine(line []byte) (digest [sha256.Size]byte, valid bool) {
	const prefixLength = len(filter.HashPrefix)
	isDigest := len(line) >= prefixLength && bytes.EqualFold(line[:prefixLength], []byte(filter.HashPrefix))
	if isDigest {
		digits := line[prefixLength:]
		if len(digits) != hex.EncodedLen(sha256.Size) {
			return digest, false
		}
		_, err := hex.Decode(digest[:], digits)
		return digest, err == nil
	}
	isForbidden := func(c byte) bool { return c <= ' ' || c > '~' }
	if len(line) > maxKeyBytes || slices.ContainsFunc(line, isForbidden) {
		return digest, false
	}
	return sha256.Sum256(line), true
}

// affectedConsumers keeps the alphabetically first name as an example, so that the warning does not depend on map order.
type affectedConsumers struct {
	first string
	count int
}

func (c *affectedConsumers) add(consumer string) {
	c.count++
	if c.count == 1 || consumer < c.first {
		c.first = consumer
	}
}

func (c *affectedConsumers) warn(parsed *parsedSecret, message string) {
	switch {
	case c.count == 1:
		parsed.warnings = append(parsed.warnings, fmt.Sprintf("consumer %s: %s", problem.Quote(c.first), message))
	case c.count > 1:
		parsed.warnings = append(parsed.warnings, fmt.Sprintf("consumer %s and %d more: %s", problem.Quote(c.first), c.count-1, message))
	}
}

func isText(value []byte) bool {
	_, err := textfile.Decode(value)
	return err == nil
}

// An invalid entry is skipped with a warning, so that it locks out only its own consumer.
func readConsumers(data map[string][]byte) (parsed parsedSecret, err error) {
	records := make([]keyRecord, 0, len(data))
	var undecodable, invalid, weak, ambiguous affectedConsumers
	for consumer, value := range data {
		var hasShortKey, valid bool
		if isValidConsumerName(consumer) {
			records, hasShortKey, valid = appendKeys(records, consumer, value)
		}
		switch {
		case !valid && !isText(value):
			undecodable.add(consumer)
		case !valid:
			invalid.add(consumer)
		case hasShortKey:
			weak.add(consumer)
		}
	}
	// Sort by digest, which also makes equal keys neighbors.
	slices.SortFunc(records, func(a, b keyRecord) int {
		if order := bytes.Compare(a.digest[:], b.digest[:]); order != 0 {
			return order
		}
		return cmp.Compare(a.consumer, b.consumer)
	})
	records = removeAmbiguousKeys(slices.Compact(records), &ambiguous) // Compact drops a key that one consumer has listed twice.
	undecodable.warn(&parsed, "the value admits nobody, because it "+textfile.HasZeroBytes)
	invalid.warn(&parsed,
		fmt.Sprintf("the value is invalid and admits nobody; on each line write a key of at most %d ASCII characters without spaces, "+
			"or sha256: and 64 hex digits", maxKeyBytes))
	ambiguous.warn(&parsed, "a key that several consumers have admits nobody; give each its own")
	weak.warn(&parsed, fmt.Sprintf("a key is short enough to be guessed; write at least %d random characters", minSafeKeyBytes))
	if len(records) == 0 && len(parsed.warnings) == 0 {
		parsed.warnings = []string{"it has no API key, so it admits nobody; add a key for each consumer, with its API key as the value"}
	}
	parsed.pages, err = paginate(records)
	if err != nil {
		return parsedSecret{}, err
	}
	for _, page := range parsed.pages {
		parsed.pageNames = append(parsed.pageNames, pagePrefix+filter.Hash([]byte(page.Digests+" "+page.Names)))
	}
	return parsed, nil
}

// Every entry name that Kubernetes allows in a Secret passes, but a Secret from a manifest file has not been validated by an API server.
func isValidConsumerName(text string) bool {
	for _, c := range []byte(text) {
		if c <= ' ' || c > '~' {
			return false
		}
	}
	return text != "" && len(text) <= 253 // Kubernetes' limit for an entry name
}

func removeAmbiguousKeys(sorted []keyRecord, ambiguous *affectedConsumers) []keyRecord {
	kept := make([]keyRecord, 0, len(sorted))
	for i, r := range sorted {
		sameAsPrevious := i > 0 && sorted[i-1].digest == r.digest
		sameAsNext := i+1 < len(sorted) && sorted[i+1].digest == r.digest
		if sameAsPrevious || sameAsNext {
			ambiguous.add(r.consumer)
		} else {
			kept = append(kept, r)
		}
	}
	return kept
}

// paginate distributes the records over a power-of-two number of pages, by the first byte of their digests.
func paginate(sorted []keyRecord) ([]Consumers, error) {
	size := 0
	pageCount := 1
	for _, r := range sorted {
		size += recordBytes + len(r.consumer)
	}
	for size > pageCount*targetPageBytes {
		pageCount *= 2
	}
	tooMany := fmt.Errorf("its %d keys are too many; divide the consumers among several Secrets, each in an entry of authenticate",
		len(sorted))
	if pageCount > maxPages {
		return nil, tooMany
	}
	digests := make([][]byte, pageCount)
	names := make([][]byte, pageCount)
	for _, r := range sorted {
		page := int(r.digest[0]) % pageCount
		nameOffset := uint32(len(names[page]))
		digests[page] = append(digests[page], r.digest[:]...)
		digests[page] = binary.BigEndian.AppendUint32(digests[page], nameOffset)
		names[page] = append(names[page], r.consumer...)
		names[page] = append(names[page], ' ')
	}
	pages := make([]Consumers, pageCount)
	for page := range pages {
		encodedDigests := base64.StdEncoding.EncodeToString(digests[page])
		pages[page] = Consumers{Digests: filter.Secret(encodedDigests), Names: filter.Secret(names[page])}
		if len(pages[page].Digests)+len(pages[page].Names) > maxPageBytes {
			return nil, tooMany
		}
	}
	return pages, nil
}
