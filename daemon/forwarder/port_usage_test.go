package forwarder

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"headgate/vip/conntrack"
	"headgate/vip/speaker"
)

func TestWhenSourcePortsAreReported(t *testing.T) {
	const allPorts = 49152
	for name, c := range map[string]struct {
		flows       int
		tcpState    uint8
		failures    uint32
		spreadPorts [2]uint16
		want        string
	}{
		"open connections":               {flows: allPorts, tcpState: conntrack.Established, failures: 1, want: "close idle connections"},
		"closed connections":             {flows: allPorts, tcpState: conntrack.TimeWait, failures: 1, want: "time_wait"},
		"the kernel reuses ports":        {flows: allPorts, tcpState: conntrack.TimeWait},
		"failures of something else":     {flows: allPorts / 2, tcpState: conntrack.Established, failures: 1},
		"this host's share with ECMP":    {flows: 1000, failures: 1, spreadPorts: [2]uint16{64536, 65535}, want: "the 1000 source ports"},
		"another host's share with ECMP": {flows: 1000, failures: 1, spreadPorts: [2]uint16{20000, 20999}},
	} {
		t.Run(name, func(t *testing.T) {
			state, usage, now := stateWithDatabase(), portUsage{spreadPorts: c.spreadPorts}, time.Now()
			if c.spreadPorts[0] != 0 {
				state.modes = map[netip.Addr]speaker.Mode{databaseAddress.Addr(): speaker.ByAll}
			}
			const earlierFailures = 7
			survey := func(failures uint32, at time.Time) []portShortage {
				for i := range c.flows {
					usage.visit(state, flowToDatabase(65535-i, c.tcpState))
				}
				return usage.conclude(earlierFailures+failures, at)
			}
			if got := survey(0, now); len(got) > 0 {
				t.Errorf("failures from before the start are reported: %s", got)
			}
			got := survey(c.failures, now.Add(surveyInterval))
			if text := fmt.Sprint(got); (len(got) > 0) != (c.want != "") || !strings.Contains(text, c.want) {
				t.Errorf("got %s, want %q", text, c.want)
			}
			if got := survey(c.failures, now.Add(2*surveyInterval+shortageMemory)); len(got) > 0 {
				t.Errorf("the report outlasts the failures: %s", got)
			}
		})
	}
}
