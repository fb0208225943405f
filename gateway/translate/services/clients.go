package services

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// readAllowedClients sets c.IPAllowList. A restriction that cannot be enforced closes the Service.
func readAllowedClients(c *claim.Claim, lb *snapshot.LoadBalancer) {
	readSourceRanges(c, lb)
	if name := snapshot.ClientCertificateAnnotation(lb.Annotations); name != "" {
		closeService(c, annotations.Field(name), problem.Unsupported, "headgate does not check LoxiLB's client certificates; "+
			"check them in the pods or on a Gateway, and remove the annotations "+snapshot.ClientCertificatePrefix+"*")
	}
}

func closeService(c *claim.Claim, field string, reason problem.Reason, message string) {
	c.IPAllowList = model.NewIPAllowList([]netip.Prefix{}, nil)
	c.Problems = append(c.Problems, c.Problem(field, reason, message).UntilThen(problem.Refused, "no client may connect"))
}

func readSourceRanges(c *claim.Claim, lb *snapshot.LoadBalancer) {
	field := "spec.loadBalancerSourceRanges"
	texts := lb.SourceRanges
	if list := strings.TrimSpace(lb.Annotations[snapshot.SourceRangesAnnotation]); len(texts) == 0 && list != "" {
		field = annotations.Field(snapshot.SourceRangesAnnotation)
		texts = strings.Split(list, ",")
	}
	if len(texts) == 0 {
		return
	}
	ranges, mistake := parseRanges(texts)
	switch denies, isKnown := snapshot.DeniesSourceRanges(lb.Annotations); {
	case !isKnown:
		closeService(c, annotations.Field(snapshot.SourceRangesPolicy), problem.InvalidSourceRange,
			problem.Quote(lb.Annotations[snapshot.SourceRangesPolicy])+" is not known; write allow or deny")
	case !denies:
		c.IPAllowList = model.NewIPAllowList(ranges, nil)
		if mistake != "" {
			c.Problems = append(c.Problems,
				c.Problem(field, problem.InvalidSourceRange, mistake+"; until then only clients in the valid ranges may connect"))
		}
	default:
		c.IPAllowList = model.NewIPAllowList(nil, ranges)
		// The kernel's rules list the admitted ranges, and each denied one splits those further.
		if admitted := len(c.IPAllowList.Prefixes()); mistake == "" && admitted > forward.MaxSources {
			mistake = fmt.Sprintf("the deny list leaves %d ranges to admit, but a port can have %d; write fewer or larger ranges",
				admitted, forward.MaxSources)
		}
		if mistake != "" {
			closeService(c, field, problem.InvalidSourceRange, mistake)
		}
	}
}

// parseRanges returns the valid ranges, and describes the first invalid one.
func parseRanges(texts []string) (ranges []netip.Prefix, mistake string) {
	ranges = []netip.Prefix{} // must not be nil: an empty allow list admits no client, but nil would admit all
	for _, text := range texts {
		if p, err := netip.ParsePrefix(strings.TrimSpace(text)); err == nil {
			ranges = append(ranges, p)
		} else if mistake == "" {
			mistake = problem.Quote(text) + " is not a CIDR; write one such as 192.0.2.0/24"
		}
	}
	return ranges, mistake
}

// These settings only warn, because the administrator's pools already decide which networks a namespace can be reached from.
func warnAboutIgnoredExposure(c *claim.Claim, lb *snapshot.LoadBalancer) {
	for _, name := range slices.Sorted(maps.Keys(lb.Annotations)) {
		if snapshot.ChoosesNetwork(name, lb.Annotations[name]) {
			c.Problems = append(c.Problems, c.Warning(annotations.Field(name), problem.UnusedAnnotation,
				"the annotation chooses no pool, so an address is reachable wherever its pool is; choose a pool with "+
					snapshot.ServicePrefix+"address-pool or write spec.loadBalancerSourceRanges, and remove the annotation"))
		}
	}
	if lb.HasExternalIPs {
		c.Problems = append(c.Problems, c.Warning("spec.externalIPs", problem.Unsupported,
			"headgate neither announces these addresses nor restricts their clients; request an address of a pool with "+
				snapshot.ServicePrefix+"loadBalancerIPs, and remove the field"))
	}
}
