// Package mmdb writes GeoIP databases for tests, with the library of MaxMind.
package mmdb

import (
	"bytes"
	"net"
	"testing"

	"github.com/maxmind/mmdbwriter"
	"github.com/maxmind/mmdbwriter/mmdbtype"
)

// Layout builds the database record for a country code. Vendors use different record formats.
type Layout func(code string) mmdbtype.Map

// Nested is the Layout of MaxMind and DB-IP.
func Nested(code string) mmdbtype.Map {
	return mmdbtype.Map{"country": mmdbtype.Map{"iso_code": mmdbtype.String(code), "geoname_id": mmdbtype.Uint32(1)}}
}

// Flat is the Layout of IPinfo.
func Flat(code string) mmdbtype.Map {
	return mmdbtype.Map{"country": mmdbtype.String("a name"), "country_code": mmdbtype.String(code)}
}

// Database returns the bytes of a database file. countries maps CIDRs, which must not overlap, to country codes.
func Database(t testing.TB, layout Layout, countries map[string]string) []byte {
	t.Helper()
	tree, err := mmdbwriter.New(mmdbwriter.Options{DatabaseType: "Test-Country", IncludeReservedNetworks: true})
	if err != nil {
		t.Fatal(err)
	}
	for text, code := range countries {
		_, network, err := net.ParseCIDR(text)
		if err == nil {
			err = tree.Insert(network, layout(code))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	var file bytes.Buffer
	if _, err := tree.WriteTo(&file); err != nil {
		t.Fatal(err)
	}
	return file.Bytes()
}
