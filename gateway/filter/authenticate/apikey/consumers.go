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

const (
	pagePrefix = "consumers-"

	// An API key that is shorter than this causes a warning.
	safeKeyBytes = 16
	maxKeyBytes  = 512

	// recordBytes is the size of one key in a page, without its consumer's name: a record in base64, and the space after the name.
	recordBytes = (sha256.Size+4)*4/3 + 1
	// pageBytes is the maximum average size of a page. Pages are small because the workers reload a whole page when one key changes.
	pageBytes = 256 << 10
	maxPages  = 32
	// maxPageBytes leaves room below the largest value that can be pushed.
	maxPageBytes = 960 << 10
)

// Consumers is one page of API keys, in the form that is pushed to the proxy. A consumer is a named client: in the Secret,
// each entry's name is a consumer, and its value lists that consumer's API keys. A large Secret is split into several pages.
type Consumers struct {
	// Digests is the base64 of sorted records: the SHA-256 of a key, and four bytes with the offset of its consumer in Names.
	Digests filter.Secret `json:"digests"`
	// Names concatenates the consumers' names, each followed by a space.
	Names filter.Secret `json:"names"`
}

// Shared registers Consumers as a type of value that is pushed once for all routes.
func Shared() filter.Shared { return filter.Shared{Prefix: pagePrefix, Zero: Consumers{}} }

func (c Consumers) Describe() filter.Settings {
	return filter.Settings{}.Secret("consumers of apiKey", filter.HashPrefix+string(c.Digests+c.Names))
}

// directory is the result of parsing a Secret with API keys.
type directory struct {
	pages    []Consumers
	names    []string
	warnings []string
}

type record struct {
	digest   [sha256.Size]byte
	consumer string
}

// MayBeKeys reports whether a value of a Secret looks like a list of API keys, with one word on each line.
func MayBeKeys(value []byte) bool {
	_, _, valid := appendKeys(nil, "", value)
	return valid
}

// appendKeys appends a record for each line of value, which holds either a key or "sha256:" and the key's digest.
// If any line is invalid, it appends nothing. Otherwise the base64 lines of a public certificate in the Secret would become valid keys.
func appendKeys(records []record, consumer string, value []byte) (_ []record, short, valid bool) {
	text, _ := textfile.Decode(value) // binary data is rejected below
	before := len(records)
	for line := range bytes.Lines(text) {
		if line = bytes.TrimSpace(line); len(line) == 0 {
			continue
		}
		r := record{consumer: consumer}
		if n := len(filter.HashPrefix); len(line) >= n && bytes.EqualFold(line[:n], []byte(filter.HashPrefix)) {
			digits := line[n:]
			if len(digits) != 2*sha256.Size {
				return records[:before], false, false
			}
			if _, err := hex.Decode(r.digest[:], digits); err != nil {
				return records[:before], false, false
			}
		} else if len(line) > maxKeyBytes || slices.ContainsFunc(line, func(c byte) bool { return c <= ' ' || c > '~' }) {
			return records[:before], false, false
		} else {
			r.digest = sha256.Sum256(line)
			short = short || len(line) < safeKeyBytes
		}
		records = append(records, r)
	}
	return records, short, true
}

// offenders counts the consumers that have the same problem. It keeps the alphabetically first name as an example,
// so that the warning does not depend on map order.
type offenders struct {
	first string
	count int
}

func (o *offenders) add(consumer string) {
	if o.count++; o.count == 1 || consumer < o.first {
		o.first = consumer
	}
}

func (o *offenders) warn(d *directory, what string) {
	switch {
	case o.count == 1:
		d.warnings = append(d.warnings, fmt.Sprintf("consumer %s: %s", problem.Quote(o.first), what))
	case o.count > 1:
		d.warnings = append(d.warnings, fmt.Sprintf("consumer %s and %d more: %s", problem.Quote(o.first), o.count-1, what))
	}
}

// readConsumers parses a Secret. An invalid entry is skipped with a warning, so that it locks out only its own consumer.
func readConsumers(data map[string][]byte) (d directory, err error) {
	records := make([]record, 0, len(data))
	var invalid, weak, twins offenders
	for consumer, value := range data {
		var short, valid bool
		if isName(consumer) {
			records, short, valid = appendKeys(records, consumer, value)
		}
		if !valid {
			invalid.add(consumer)
		} else if short {
			weak.add(consumer)
		}
	}
	slices.SortFunc(records, func(a, b record) int {
		if order := bytes.Compare(a.digest[:], b.digest[:]); order != 0 {
			return order
		}
		return cmp.Compare(a.consumer, b.consumer)
	})
	records = withoutTwins(slices.Compact(records), &twins)
	invalid.warn(&d, fmt.Sprintf("the value is invalid and admits nobody; on each line write a key of at most %d ASCII characters without spaces, "+
		"or sha256: and 64 hex digits", maxKeyBytes))
	twins.warn(&d, "a key that several consumers have admits nobody; give each its own")
	weak.warn(&d, fmt.Sprintf("a key is short enough to be guessed; write at least %d random characters", safeKeyBytes))
	if len(records) == 0 && len(d.warnings) == 0 {
		d.warnings = []string{"it has no API key, so it admits nobody; add a key for each consumer, with its API key as the value"}
	}
	if d.pages, err = paginate(records); err != nil {
		return directory{}, err
	}
	for _, page := range d.pages {
		d.names = append(d.names, pagePrefix+filter.Hash([]byte(page.Digests+" "+page.Names)))
	}
	return d, nil
}

// isName reports whether text can be a consumer's name. Every key that Kubernetes allows in a Secret passes,
// but a Secret from a manifest file has not been validated by an API server.
func isName(text string) bool {
	for _, c := range []byte(text) {
		if c <= ' ' || c > '~' {
			return false
		}
	}
	return text != "" && len(text) <= 253
}

// withoutTwins removes every key that belongs to more than one consumer, and records those consumers.
func withoutTwins(sorted []record, twins *offenders) []record {
	kept := make([]record, 0, len(sorted))
	for i, r := range sorted {
		if i > 0 && sorted[i-1].digest == r.digest || i+1 < len(sorted) && sorted[i+1].digest == r.digest {
			twins.add(r.consumer)
		} else {
			kept = append(kept, r)
		}
	}
	return kept
}

// paginate distributes the records over a power-of-two number of pages, by the first byte of their digests.
func paginate(sorted []record) ([]Consumers, error) {
	size := 0
	count := 1
	for _, r := range sorted {
		size += recordBytes + len(r.consumer)
	}
	for size > count*pageBytes {
		count *= 2
	}
	tooMany := fmt.Errorf("its %d keys are too many; divide the consumers among several Secrets, each in an entry of authenticate", len(sorted))
	if count > maxPages {
		return nil, tooMany
	}
	digests := make([][]byte, count)
	names := make([][]byte, count)
	for _, r := range sorted {
		i := int(r.digest[0]) % count
		digests[i] = binary.BigEndian.AppendUint32(append(digests[i], r.digest[:]...), uint32(len(names[i])))
		names[i] = append(append(names[i], r.consumer...), ' ')
	}
	pages := make([]Consumers, count)
	for i := range pages {
		pages[i] = Consumers{filter.Secret(base64.StdEncoding.EncodeToString(digests[i])), filter.Secret(names[i])}
		if len(pages[i].Digests)+len(pages[i].Names) > maxPageBytes {
			return nil, tooMany
		}
	}
	return pages, nil
}
