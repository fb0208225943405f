package gatewayapi

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// maxAddresses is Gateway API's limit for status.addresses.
const maxAddresses = 16

// addressWish is a parsed entry of a Gateway's spec.addresses. The zero value requests any free address.
type addressWish struct {
	ip    netip.Addr
	name  model.HostName // a DNS name, which is only copied to the status and never resolved
	fault *fault         // set if the entry is invalid
}

func readAddress(field string, a gatewayv1.GatewaySpecAddress) addressWish {
	var wish addressWish
	fail := func(format, written string) addressWish {
		wish.fault = newFault(field, gatewayv1.GatewayReasonUnsupportedAddress, fmt.Sprintf(format, problem.Quote(written)))
		return wish
	}
	switch kind := value(a.Type, gatewayv1.IPAddressType); {
	case kind == gatewayv1.HostnameAddressType:
		name, err := model.ParseHostName(a.Value)
		if err != nil || name == model.AnyHost {
			return fail("%s is not a DNS name, and headgate assigns none; write one such as edge.example.org", a.Value)
		}
		wish.name = name
	case kind != gatewayv1.IPAddressType:
		return fail("the type %s is not supported; write IPAddress or Hostname", string(kind))
	case a.Value != "":
		ip, err := netip.ParseAddr(a.Value)
		if err != nil || ip.Zone() != "" {
			return fail("%s is not an IP address; write one such as 192.0.2.20, or no value for any", a.Value)
		}
		wish.ip = ip.Unmap()
	}
	return wish
}

// readAddresses returns the addresses that a Gateway requests. Besides spec.addresses, it reads the annotations with which
// LoadBalancer Services choose an address or a pool. They may be in spec.infrastructure or on the Gateway itself.
func (g *gateway) readAddresses() (out *claim.Addresses, unsupported *fault) {
	o := g.gateway
	out = &claim.Addresses{Field: "spec.addresses", Labels: o.Labels, Status: o.Status}
	// On a Service, a host name in the status points to another load balancer. On a Gateway, it was only copied from the spec.
	out.Status.Named = false
	if inner := infrastructureOf(o).Labels; len(inner) > 0 {
		out.Labels = overlaid(o.Labels, inner)
	}
	var values annotations.Values
	for _, a := range annotations.OfAddresses() {
		field, text := addressSetting(o, a.Name)
		if text == "" {
			continue
		}
		if err := a.Parse(strings.TrimSpace(text), &values); err != nil {
			unsupported = newFault(field, gatewayv1.GatewayReasonUnsupportedAddress, err.Error())
		}
	}
	out.AddressWish = values.Addresses
	for i, a := range o.Spec.Addresses {
		wish := readAddress(fmt.Sprintf("spec.addresses[%d]", i), a)
		// Only one error is returned, so report any further errors here.
		if unsupported != nil {
			addProblems(g.claim, wish.fault)
		}
		g.wishes = append(g.wishes, wish)
		unsupported = cmp.Or(unsupported, wish.fault)
		if wish.ip.IsValid() && !slices.Contains(out.Wanted, wish.ip) {
			out.Wanted = append(out.Wanted, wish.ip)
		}
	}
	out.Unreadable = unsupported != nil
	return out, unsupported
}

// addressSetting returns the field path and the value of an address annotation. It prefers headgate's annotation, and falls back to the
// MetalLB and Cilium equivalents, so that a migrated private Gateway does not get a public address.
// For the address pool it also checks labels, because Cilium selects pools by label.
func addressSetting(o *snapshot.Gateway, name string) (field, text string) {
	names := snapshot.AddressAnnotations(name)
	namesAddress := func(a gatewayv1.GatewaySpecAddress) bool {
		return a.Value != "" && value(a.Type, gatewayv1.IPAddressType) == gatewayv1.IPAddressType
	}
	if name == "loadBalancerIPs" && slices.ContainsFunc(o.Spec.Addresses, namesAddress) {
		names = names[:1] // spec.addresses overrides the annotations of other products
	}
	type place struct {
		field string
		in    map[string]string
	}
	inner := infrastructureOf(o)
	places := []place{{"spec.infrastructure.annotations", inner.Annotations}, {"metadata.annotations", o.Annotations}}
	if name == "address-pool" {
		places = append(places, place{"spec.infrastructure.labels", inner.Labels}, place{"metadata.labels", o.Labels})
	}
	for _, full := range names {
		for _, p := range places {
			if text := p.in[full]; text != "" {
				return p.field + "[" + full + "]", text
			}
		}
	}
	return "", ""
}

// AddressVerdict says whether a Gateway got the address that one entry of spec.addresses requests.
type AddressVerdict struct {
	Value string // as written
	// Refused is the reason why the Gateway did not get the address, or "" if it did.
	Refused string
}

func (g *gateway) addressVerdicts(at *claim.Placement) []AddressVerdict {
	var verdicts []AddressVerdict
	for i, wish := range g.wishes {
		v := AddressVerdict{Value: g.gateway.Spec.Addresses[i].Value}
		switch {
		case wish.fault != nil:
			v.Refused = wish.fault.message
		case g.claim.Gateway == nil:
			v.Refused = "the Gateway is not accepted"
		case wish.name == "" && !slices.Contains(at.Addresses, wish.ip):
			v.Refused = at.AddressError
		}
		verdicts = append(verdicts, v)
	}
	return verdicts
}

func (g *gateway) statusAddresses(at *claim.Placement) []gatewayv1.GatewayStatusAddress {
	var list []gatewayv1.GatewayStatusAddress
	for _, ip := range at.Addresses {
		list = append(list, gatewayv1.GatewayStatusAddress{Type: new(gatewayv1.IPAddressType), Value: ip.String()})
	}
	for _, wish := range g.wishes {
		if wish.name != "" && (len(at.Addresses) > 0 || at.OnHosts) {
			list = append(list, gatewayv1.GatewayStatusAddress{Type: new(gatewayv1.HostnameAddressType), Value: string(wish.name)})
		}
	}
	return list[:min(len(list), maxAddresses)]
}

// addressFault returns the address problem that makes the Gateway's Programmed condition false, or nil.
// placement is the result of the address allocation.
func (g *gateway) addressFault(at *claim.Placement) *fault {
	switch {
	case g.claim.Gateway == nil:
		return newFault("", gatewayv1.GatewayReasonInvalid, "the Gateway is not accepted")
	case at.AddressError != "" && len(g.claim.Addresses.Wanted) > 0:
		return newFault("spec.addresses", gatewayv1.GatewayReasonAddressNotUsable, at.AddressError)
	case at.AddressError != "" || len(at.Addresses) == 0 && !at.OnHosts:
		return newFault("", gatewayv1.GatewayReasonAddressNotAssigned, cmp.Or(at.AddressError, "the Gateway has no address"))
	case at.Pending:
		return newFault("", gatewayv1.GatewayReasonPending, "the address is served once it stands in the status")
	}
	return nil
}
