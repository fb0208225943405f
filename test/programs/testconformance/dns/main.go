// Command dns replaces the CoreDNS image that the Gateway API conformance suite deploys as a backend. It sends an empty reply to every
// query, because the suite only needs some response.
package main

import (
	"log"

	"github.com/miekg/dns"
)

func main() {
	log.Fatal(dns.ListenAndServe(":53", "udp", dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		_ = w.WriteMsg(new(dns.Msg).SetReply(query))
	})))
}
