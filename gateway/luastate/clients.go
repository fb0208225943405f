package luastate

import (
	"encoding/hex"
	"net/netip"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// clientsPointer begins the pointers of lists of client addresses. They are settings because a proxy whose Lua is older than
// the lists refuses a push with any other kind.
const clientsPointer = "setting/" + model.ClientsPrefix

// ClientsName is what routes and filters call a list; "" for none.
func ClientsName(id model.ClientsID) string {
	return filter.Either(id == "", "", id.Name())
}

func clientsBefore(a, b *model.Clients) bool { return a.ID < b.ID }

// clientsObject writes the bounds of the ranges, rising:
//
//	{"ipv4": [first, first behind the range, …], "ipv6": [the same in hexadecimal, without the zeros at the end]}
//
// An address is let in when an odd number of bounds of its family is not above it.
func clientsObject(c *model.Clients) *Object {
	var j jsonWriter
	j.clients(c)
	return newObject(clientsPointer+string(c.ID), j.buf)
}

func (j *jsonWriter) clients(c *model.Clients) {
	j.object(func() {
		j.field(fieldIPv4).array(2*len(c.IPv4), func(i int) {
			r := c.IPv4[i/2]
			if i%2 == 0 {
				j.number(numberOf(r.First))
			} else {
				j.number(numberOf(r.Last) + 1)
			}
		})
		bounds := boundsOf(c.IPv6)
		j.field(fieldIPv6).array(len(bounds), func(i int) { j.text(bounds[i]) })
	})
}

func numberOf(a netip.Addr) int64 {
	n := int64(0)
	for _, b := range a.AsSlice() {
		n = n<<8 | int64(b)
	}
	return n
}

// boundsOf leaves out what would be behind the last address of all.
func boundsOf(ranges []model.AddressRange) []string {
	var bounds []string
	for _, r := range ranges {
		bounds = append(bounds, digits(r.First))
		if behind := r.Last.Next(); behind.IsValid() {
			bounds = append(bounds, digits(behind))
		}
	}
	return bounds
}

// digits writes whole bytes: what follows them is zero.
func digits(a netip.Addr) string {
	return hex.EncodeToString([]byte(strings.TrimRight(string(a.AsSlice()), "\x00")))
}
