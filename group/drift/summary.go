package drift

import (
	"encoding/binary"
	"hash/crc32"
	"iter"
	"slices"
)

// Part is something that all hosts should have alike.
type Part string

// The parts. Their texts are on the wire and in metrics.
const (
	Version       Part = "version"
	Configuration Part = "configuration"
	Manifests     Part = "manifests"
	Files         Part = "files"
	State         Part = "state"
)

// Parts lists all, in the order in which they are reported.
func Parts() []Part { return []Part{Version, Configuration, Manifests, Files, State} }

// Items are the names and values of a part, in any order. Values leave the host only as checksums.
type Items = iter.Seq2[string, string]

// Facts are those of one host at one time. They must not change afterwards.
type Facts struct {
	Version string
	// Items leaves out a part that the host does not know yet. That part is not compared.
	Items map[Part]Items
}

const (
	// buckets keeps objects that change all the time from hiding the others, and the names of one bucket within a message.
	buckets  = 256
	sumBytes = 4
	// maxListBytes bounds the JSON of the names of one bucket.
	maxListBytes = 24 << 10
)

// summary has, for each part, the sum of the checksums of each bucket.
type summary struct {
	Version string          `json:"version"`
	Sums    map[Part][]byte `json:"sums"`
}

func bucketOf(name string) int { return int(crc32.ChecksumIEEE([]byte(name)) % buckets) }

func checksum(name, value string) uint32 { return crc32.ChecksumIEEE([]byte(name + "\x00" + value)) }

func (f Facts) summarize() summary {
	s := summary{f.Version, map[Part][]byte{}}
	for part, items := range f.Items {
		sums := make([]byte, buckets*sumBytes)
		for name, value := range items {
			sum := sums[bucketOf(name)*sumBytes:]
			binary.LittleEndian.PutUint32(sum, binary.LittleEndian.Uint32(sum)+checksum(name, value))
		}
		s.Sums[part] = sums
	}
	return s
}

// place is one bucket.
type place struct {
	Part   Part `json:"part"`
	Bucket int  `json:"bucket"`
}

// mismatches yields the places in which two summaries differ, with both values. Another release encodes the same state in another way.
func (s summary) mismatches(other summary) iter.Seq2[place, [2]string] {
	return func(yield func(place, [2]string) bool) {
		if s.Version != other.Version && !yield(place{Part: Version}, [2]string{s.Version, other.Version}) {
			return
		}
		for part, ours := range s.Sums {
			theirs := other.Sums[part]
			if len(theirs) != len(ours) || part == State && s.Version != other.Version {
				continue
			}
			for bucket := range buckets {
				a := ours[bucket*sumBytes:][:sumBytes]
				b := theirs[bucket*sumBytes:][:sumBytes]
				if !slices.Equal(a, b) && !yield(place{part, bucket}, [2]string{string(a), string(b)}) {
					return
				}
			}
		}
	}
}

// listing has the checksums of one bucket by name.
type listing struct {
	Checksums map[string]uint32 `json:"checksums,omitempty"`
	// Cut is set if some are left out.
	Cut bool `json:"cut,omitempty"`
}

func (f Facts) list(p place) listing {
	l := listing{Checksums: map[string]uint32{}}
	bytes := 0
	if f.Items[p.Part] == nil {
		return l
	}
	for name, value := range f.Items[p.Part] {
		if bucketOf(name) != p.Bucket {
			continue
		}
		if bytes += len(name) + len(`"":4294967295,`); bytes > maxListBytes {
			l.Cut = true
			break
		}
		l.Checksums[name] = checksum(name, value)
	}
	return l
}

// differing returns the names that are known to differ.
func (l listing) differing(other listing) (names []string) {
	for name, ours := range l.Checksums {
		if theirs, found := other.Checksums[name]; found && theirs != ours || !found && !other.Cut {
			names = append(names, name)
		}
	}
	for name := range other.Checksums {
		if _, found := l.Checksums[name]; !found && !l.Cut {
			names = append(names, name)
		}
	}
	return names
}
