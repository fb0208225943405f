package text

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/gateway/bgpconfig"
)

// maxPrintedRoutes limits the table of routes, so that the sessions above it do not scroll off the screen.
const mostRoutes = 20

// BGPStatus prints any BGP problems, then a table of the sessions and a table of the announced routes.
func BGPStatus(w io.Writer, s vipclient.BGP) error {
	t := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	for _, problem := range s.Problems {
		fmt.Fprintf(t, "%s\n\n", admin.OneLine(problem))
	}
	if len(s.Sessions) == 0 {
		fmt.Fprintln(t, "this host has no BGP peers")
		return t.Flush()
	}
	fmt.Fprintln(t, "PEER\tADDRESS\tASN\tLOCAL ASN\tSTATE\tFOR\tDROPS\tBFD\tAUTH\tPREFIXES")
	for _, p := range s.Sessions {
		bfd := cmp.Or(p.BFD, "off")
		if p.BFDDetectionMillis > 0 {
			bfd += fmt.Sprintf(", %d ms", p.BFDDetectionMillis)
		}
		fmt.Fprintf(t, "%s\t%s\t%d\t%d\t%s\t%s\t%d\t%s\t%s\t%d\n", p.Peer, p.Address, p.ASN, p.LocalASN, sessionState(p),
			s.Time.Sub(p.Since).Round(time.Second), p.Drops, bfd, cmp.Or(p.Authentication, "none"), p.Announced)
	}
	if len(s.Routes) == 0 {
		fmt.Fprintln(t, "\nnothing is announced: see 'headgate vip status'")
		return t.Flush()
	}
	fmt.Fprintln(t, "\nPREFIX\tPEERS\tATTRIBUTES")
	for _, r := range s.Routes[:min(len(s.Routes), mostRoutes)] {
		fmt.Fprintf(t, "%s\t%s\t%s\n", r.Prefix, strings.Join(r.Peers, ", "), cmp.Or(r.String(), "-"))
	}
	if len(s.Routes) > mostRoutes {
		fmt.Fprintf(t, "and %d more; -o json lists all\n", len(s.Routes)-mostRoutes)
	}
	return t.Flush()
}

func sessionState(s bgpconfig.Session) string {
	if s.Established {
		return "established"
	}
	return choose(s.Fault == "", "connecting", "down: "+string(s.Fault))
}
