package geoip

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/oschwald/maxminddb-golang/v2"

	"headgate/gateway/model"
)

// A table is read by lua/headgate/http/countries.lua. Numbers have 32 bits, in the byte order of the host:
//
//	magic, the numbers of ranges of IPv4 and of IPv6, 20 bytes of the SHA-256 of the rest
//	the first address of each range, rising from 0: one number for IPv4, then four for IPv6
//	the two letters of the country of each range, or two zeros
const (
	magic       = "HGC1"
	hashBytes   = 20
	headerBytes = len(magic) + 2*4 + hashBytes
)

type code [2]byte

// family holds the ranges of IPv4 or IPv6 as they are written.
type family struct {
	starts, codes []byte
	next          netip.Addr // behind the last range; invalid behind the last address of all
}

// add takes networks in rising order.
func (f *family) add(network netip.Prefix, country code) {
	if network.Addr() != f.next {
		f.begin(f.next, code{})
	}
	f.begin(network.Addr(), country)
	f.next = model.RangeOf(network).Last.Next()
}

func (f *family) begin(first netip.Addr, country code) {
	if n := len(f.codes); !first.IsValid() || n > 0 && code(f.codes[n-len(country):]) == country {
		return
	}
	for word := range slices.Chunk(first.AsSlice(), 4) {
		f.starts = binary.NativeEndian.AppendUint32(f.starts, binary.BigEndian.Uint32(word))
	}
	f.codes = append(f.codes, country[:]...)
}

// flatten makes the table of a database in the format of MaxMind.
func flatten(database []byte) ([]byte, error) {
	reader, err := maxminddb.OpenBytes(database)
	if err != nil {
		return nil, err
	}
	v4 := family{next: netip.IPv4Unspecified()}
	v6 := family{next: netip.IPv6Unspecified()}
	countries, found := map[uintptr]code{}, false // by record, which many networks share
	for entry := range reader.Networks() {
		if err := entry.Err(); err != nil {
			return nil, err
		}
		country, known := countries[entry.Offset()]
		if !known {
			if country, err = countryOf(entry); err != nil {
				return nil, fmt.Errorf("the record of %s: %w", entry.Prefix(), err)
			}
			countries[entry.Offset()] = country
			found = found || country != code{}
		}
		if network := entry.Prefix(); network.Addr().Is4() {
			v4.add(network, country)
		} else {
			v6.add(network, country)
		}
	}
	if !found {
		return nil, errors.New("no record has country.iso_code or country_code")
	}
	v4.begin(v4.next, code{})
	v6.begin(v6.next, code{})
	table := []byte(magic)
	for _, f := range []family{v4, v6} {
		table = binary.NativeEndian.AppendUint32(table, uint32(len(f.codes)/len(code{})))
	}
	table = slices.Concat(table, make([]byte, hashBytes), v4.starts, v6.starts, v4.codes, v6.codes)
	copy(table[headerBytes-hashBytes:], hashOf(table))
	return table, nil
}

// countryOf reads the fields of MaxMind and DB-IP, and that of IPinfo and ip-location-db.
func countryOf(entry maxminddb.Result) (code, error) {
	var record struct {
		Country any    `maxminddb:"country"` // a name in databases that have country_code
		Code    string `maxminddb:"country_code"`
	}
	if err := entry.Decode(&record); err != nil {
		return code{}, err
	}
	if fields, nested := record.Country.(map[string]any); nested && record.Code == "" {
		record.Code, _ = fields["iso_code"].(string)
	}
	if len(record.Code) != len(code{}) {
		return code{}, nil
	}
	return code([]byte(record.Code)), nil
}

func hashOf(table []byte) []byte {
	sum := sha256.Sum256(table[headerBytes:])
	return sum[:hashBytes]
}

// intact reports whether a table is as flatten made it.
func intact(table []byte) bool {
	return len(table) > headerBytes && string(table[:len(magic)]) == magic && slices.Equal(table[headerBytes-hashBytes:headerBytes], hashOf(table))
}
