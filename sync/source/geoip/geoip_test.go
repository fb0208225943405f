package geoip

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"headgate/test/kit/mmdb"
)

// formatRanges decodes a binary GeoIP table into entries such as "192.0.2.0=DE": the first address of a range, and its country if known.
// The table's header has the numbers of IPv4 and IPv6 ranges at offsets 4 and 8. All start addresses follow, and then all country codes.
func ranges(table []byte) string {
	n4, n6 := int(binary.NativeEndian.Uint32(table[4:])), int(binary.NativeEndian.Uint32(table[8:]))
	starts, codes := table[headerBytes:], table[headerBytes+4*n4+16*n6:]
	var all []string
	for i := range n4 + n6 {
		var address []byte
		// An IPv4 address is one 32-bit word in native byte order, and an IPv6 address is four.
		for len(address) == 0 || i >= n4 && len(address) < 16 {
			address, starts = binary.BigEndian.AppendUint32(address, binary.NativeEndian.Uint32(starts)), starts[4:]
		}
		first, _ := netip.AddrFromSlice(address)
		all = append(all, fmt.Sprintf("%s=%s", first, strings.Trim(string(codes[2*i:2*i+2]), "\x00")))
	}
	return strings.Join(all, " ")
}

// Adjacent networks of the same country must merge, and gaps must become ranges without a country. A truncated table must be detected.
func TestFlatten(t *testing.T) {
	countries := map[string]string{
		"192.0.2.0/25": "DE", "192.0.2.128/26": "DE", "192.0.2.192/26": "AT", "198.51.100.0/24": "", "255.255.255.0/24": "FR",
		"2001:db8::/48": "CH", "ffff::/16": "FR",
	}
	const want = "0.0.0.0= 192.0.2.0=DE 192.0.2.192=AT 192.0.3.0= 255.255.255.0=FR ::= 2001:db8::=CH 2001:db8:1::= ffff::=FR"
	for _, layout := range []mmdb.Layout{mmdb.Nested, mmdb.Flat} {
		table, err := flatten(mmdb.Database(t, layout, countries))
		if err != nil {
			t.Fatal(err)
		}
		if got := ranges(table); got != want || !intact(table) || intact(table[:len(table)-1]) {
			t.Errorf("the table has\n%s, want\n%s; intact: %t", got, want, intact(table))
		}
	}
}

func TestFilesWithoutCountriesAreRefused(t *testing.T) {
	good := mmdb.Database(t, mmdb.Nested, map[string]string{"192.0.2.0/24": "DE"})
	for name, file := range map[string][]byte{
		"empty": nil, "text": []byte("<html>"), "cut short": good[:len(good)/2],
		"no countries": mmdb.Database(t, mmdb.Nested, map[string]string{"192.0.2.0/24": ""}),
	} {
		if _, err := flatten(file); err == nil {
			t.Errorf("%s: the file is accepted", name)
		}
	}
}

// The database is first missing, then valid, then corrupt, and finally removed from the configuration. The table that was built from
// the valid database must survive the corrupt one, even across a restart.
func TestTheLastGoodTableStays(t *testing.T) {
	c := Config{Database: filepath.Join(t.TempDir(), "countries.mmdb"), Table: filepath.Join(t.TempDir(), "table"), Log: slog.New(slog.DiscardHandler)}
	write := func(content []byte) {
		t.Helper()
		if err := os.WriteFile(c.Database, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	k := Open(c)
	if k.Ready() || k.Fault() == nil {
		t.Fatalf("without the file: ready %t, fault %v", k.Ready(), k.Fault())
	}
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	// Run calls stop as soon as the table is ready, which ends Run.
	running.Go(func() { k.Run(ctx, stop) })
	write(mmdb.Database(t, mmdb.Nested, map[string]string{"192.0.2.0/24": "DE"}))
	running.Wait()
	good, _ := os.ReadFile(c.Table)
	if !k.Ready() || k.Fault() != nil || !intact(good) {
		t.Fatalf("with the file: ready %t, fault %v", k.Ready(), k.Fault())
	}

	write([]byte("<html>"))
	k = Open(c)
	if table, _ := os.ReadFile(c.Table); !k.Ready() || k.Fault() == nil || !slices.Equal(table, good) {
		t.Errorf("after a restart with a bad file: ready %t, fault %v, table %q", k.Ready(), k.Fault(), table)
	}

	c.Database = ""
	k = Open(c)
	if _, err := os.Stat(c.Table); k.Ready() || err == nil {
		t.Errorf("with no database configured: ready %t, and the table: %v", k.Ready(), err)
	}
}
