// Package services translates the two sources of TCP and UDP services: Services of type LoadBalancer, and the ConfigMaps tcp-services and
// udp-services of ingress-nginx.
package services

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Kind is the Kubernetes kind that LoadBalancers reads.
const Kind = "Service"

// LoadBalancers reads Services of type LoadBalancer.
type LoadBalancers struct {
	// Class is the spec.loadBalancerClass that is served. WithoutClass also serves Services that have none.
	Class        string `json:"Class"`
	WithoutClass bool   `json:"WithoutClass"`
}

func (LoadBalancers) Kind() string { return Kind }

func (l LoadBalancers) NewReader() claim.Reader { return &serviceReader{LoadBalancers: l} }

type serviceReader struct {
	LoadBalancers
	last []*snapshot.Service
}

// Read always returns false, because headgate's responsibility for a Service depends only on its own loadBalancerClass.
func (r *serviceReader) Read(s *snapshot.Snapshot, onChange func(claim.Key, *claim.Claim)) (ownersChanged bool) {
	snapshot.EachChange(r.last, s.Services, func(o *snapshot.Service) snapshot.Key { return o.Key },
		func(key snapshot.Key, old, next *snapshot.Service) {
			if next != nil && next.LoadBalancer != nil {
				onChange(claim.Key{Kind: Kind, Key: key}, claimOf(next))
			} else if old != nil && old.LoadBalancer != nil {
				onChange(claim.Key{Kind: Kind, Key: key}, nil)
			}
		})
	r.last = s.Services
	return false
}

func (r *serviceReader) Owns(c, _ *claim.Claim) (bool, []problem.Problem) {
	class := c.Object.(object).class
	servedWithoutClass := class == "" && r.WithoutClass
	return class == r.Class || servedWithoutClass, nil
}

// Keep and Restore would carry the last good version of an invalid object across a restart. They do nothing here, because an invalid field
// never invalidates the whole Service.
func (*serviceReader) Keep([]*claim.Claim, *snapshot.Kept)  {}
func (*serviceReader) Restore(snapshot.Kept) []*claim.Claim { return nil }

// Services and ConfigMaps have no paths or TLS entries, so most methods return nothing.
type object struct {
	plural     string
	portsField string
	class      string
}

func (o object) Plural() string                           { return o.plural }
func (o object) RulesField() string                       { return o.portsField }
func (object) PathFields(claim.Position) claim.PathFields { return claim.PathFields{} }
func (object) TLSFields(int) claim.TLSFields              { return claim.TLSFields{} }
func (object) Setting(string) claim.Setting               { return claim.Setting{} }

func claimOf(s *snapshot.Service) *claim.Claim {
	lb := s.LoadBalancer
	c := &claim.Claim{
		Kind: Kind, Meta: &s.Meta, Object: object{plural: "Services", portsField: "spec.ports", class: lb.Class},
		Addresses: &claim.Addresses{Labels: lb.Labels, Status: lb.Status, AnyFamily: !lb.RequireDualStack},
	}
	if lb.Class == "" {
		// Two installations of headgate may both serve a Service without a class. Its status may then come from the other installation, so
		// the claim treats the status like that of another controller.
		c.Addresses.Status.WrittenByHeadgate = false
	}
	if lb.Restriction != "" {
		c.Addresses.Restriction = annotations.Field(lb.Restriction)
	}
	readAddressRequest(c, s)
	requestedIPs := c.Addresses.Wanted
	families := familiesOf(s, requestedIPs)
	c.Addresses.Families = dropOptionalFamily(families, lb, requestedIPs)
	readAllowedClients(c, lb)
	warnAboutIgnoredExposure(c, lb)
	// The author of a draft may have meant to remove a client, so allow only the clients that both versions allow.
	if draft, has := s.Draft.(*snapshot.Service); has && draft.LoadBalancer != nil {
		draftClaim := &claim.Claim{Kind: Kind, Meta: &s.Meta}
		readAllowedClients(draftClaim, draft.LoadBalancer)
		c.IPAllowList = c.IPAllowList.Intersect(draftClaim.IPAllowList)
	}
	for i, port := range s.Ports {
		field := fmt.Sprintf("spec.ports[%d]", i)
		transport := model.Transport(strings.ToLower(port.Protocol))
		if transport != model.TCP && transport != model.UDP {
			message := fmt.Sprintf("port %d is not served, because its protocol is %s; write TCP or UDP", port.Number, problem.Quote(port.Protocol))
			c.Problems = append(c.Problems, c.Problem(field, problem.Unsupported, message).WithEffect(problem.LeftOut))
			continue
		}
		c.Streams = append(c.Streams, claim.Stream{
			Field: field, On: claim.OnAllocated, Port: port.Number, Transport: transport,
			Backend: claim.Backend{Service: s.Name, PortNumber: port.Number},
		})
	}
	return c
}

// A manifest file without ipFamilies gets the default that an API server would supply.
func familiesOf(s *snapshot.Service, wanted []netip.Addr) []snapshot.Family {
	switch {
	case len(s.Families) > 0:
		return s.Families
	case s.LoadBalancer.DualStack || len(wanted) > 1:
		return []snapshot.Family{snapshot.IPv4, snapshot.IPv6}
	case len(wanted) == 1:
		return []snapshot.Family{snapshot.FamilyOf(wanted[0])}
	}
	return []snapshot.Family{snapshot.IPv4}
}

// dropOptionalFamily narrows the IP families of a Service that already has one address from another controller.
// Suppose that MetalLB has given a PreferDualStack Service only an IPv4 address. Adding an IPv6 address would mean overwriting MetalLB's
// status. So the Service stays with IPv4, unless it requires both families or asks for a specific IPv6 address.
func dropOptionalFamily(families []snapshot.Family, lb *snapshot.LoadBalancer, wanted []netip.Addr) []snapshot.Family {
	if lb.Status.WrittenByHeadgate || lb.RequireDualStack || len(lb.Status.Addresses) != 1 {
		return families
	}
	assignedFamily := snapshot.FamilyOf(lb.Status.Addresses[0])
	wantsOtherFamily := slices.ContainsFunc(wanted, func(a netip.Addr) bool { return snapshot.FamilyOf(a) != assignedFamily })
	if wantsOtherFamily || !slices.Contains(families, assignedFamily) {
		return families
	}
	return []snapshot.Family{assignedFamily}
}

func readAddressRequest(c *claim.Claim, s *snapshot.Service) {
	request := c.Addresses
	fail := func(field string, err error) {
		request.HasInvalidRequest = true
		p := c.Problem(field, problem.AllocationFailed, err.Error())
		c.Problems = append(c.Problems, p.UntilThen(problem.LastGood, "its addresses stay as they are"))
	}
	var values annotations.Values
	for _, a := range annotations.AddressAnnotations() {
		if name, value := findAddressAnnotation(s, a.Name); name == snapshot.KubeVIPAddresses {
			readPreferredAddresses(c, annotations.Field(name), value)
		} else if value != "" {
			request.Field = annotations.Field(name)
			if err := a.Parse(strings.TrimSpace(value), &values); err != nil {
				fail(request.Field, err)
			}
		}
	}
	request.AddressWish = values.Addresses
	wish := &request.AddressWish
	if s.LoadBalancer.IP == "" {
		return
	}
	const field = "spec.loadBalancerIP"
	specIPs, err := annotations.ParseLoadBalancerIPs(s.LoadBalancer.IP)
	switch {
	case err != nil:
		fail(field, err)
	case len(wish.Wanted) == 0:
		wish.Wanted = specIPs
		request.Field = field
	case !slices.Contains(wish.Wanted, specIPs[0]):
		fail(field, fmt.Errorf("%s contradicts %s; remove one of the two", specIPs[0], request.Field))
	}
}

func readPreferredAddresses(c *claim.Claim, field, value string) {
	preferred, err := annotations.ParseLoadBalancerIPs(value)
	if slices.ContainsFunc(preferred, netip.Addr.IsUnspecified) {
		err = fmt.Errorf("%s asks for DHCP, which headgate does not support; write an address of a pool", problem.Quote(value))
	}
	if err != nil {
		c.Problems = append(c.Problems, c.Warning(field, problem.UnusedAnnotation, "the annotation is ignored: "+err.Error()))
		return
	}
	c.Addresses.Preferred, c.Addresses.PreferredField = preferred, field
}

// findAddressAnnotation returns the full name and the value of an annotation.
func findAddressAnnotation(s *snapshot.Service, name string) (string, string) {
	for _, full := range snapshot.AddressAnnotations(name) {
		if value := cmp.Or(s.Annotations[full], s.LoadBalancer.Annotations[full]); value != "" {
			return full, value
		}
	}
	return "", ""
}
