package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/config"
	"headgate/sync/assemble/routing"
)

// checkIngressClasses reports where each Ingress class in the setting ingressClasses is served. A class may reserve IP addresses for
// itself, for example 10.0.0.5 for the class "internal". All other classes use the shared addresses.
func (r *checker) checkIngressClasses(context.Context) {
	if len(r.Config.IngressClasses) == 0 {
		return
	}
	vips := routing.BuildOptions(r.Config).VIPs
	for _, class := range r.Config.IngressClasses {
		for _, address := range class.Addresses {
			if !slices.Contains(vips, address) && isForeignAddress(address) {
				r.warn("class %s: %s is neither a VIP nor an address of this host, so no connection arrives there", class.Name, address).
					fix("add it to vip.addresses, or correct ingressClasses")
			}
		}
		r.ok("class %s: %s", class.Name, r.describeClass(class))
	}
	// An Ingress of a class that is not listed gets publish.addresses in its status. It is not served on an address that a listed class has
	// reserved, so such an address would be wrong in its status.
	for _, text := range r.Config.Publish.All() {
		address, _ := netip.ParseAddr(text) // a DNS name belongs to no class
		reservedFor := routing.Settings(r.Config).Classes.At(address)
		if reservedFor != "" && r.servesUnlistedClasses() {
			r.warn("publish.addresses has %s, which serves only class %s, so it is the wrong address for the other Ingresses", address,
				reservedFor).
				fix("write a shared address into publish.addresses, or add the other classes to ingressClasses")
		}
	}
}

func (r *checker) servesUnlistedClasses() bool {
	return r.built != nil && len(r.built.ServedObjects["Ingress"]) > len(r.built.ListedClasses)
}

func (r *checker) describeClass(class config.IngressClass) string {
	where := "the shared addresses"
	if len(class.Addresses) > 0 {
		where = strings.ReplaceAll(strings.Trim(fmt.Sprint(class.Addresses), "[]"), " ", ", ")
	}
	if r.built == nil {
		return "served on " + where
	}
	count := 0
	for _, name := range r.built.ListedClasses {
		if name == class.Name {
			count++
		}
	}
	return fmt.Sprintf("served on %s; Ingresses: %d", where, count)
}
