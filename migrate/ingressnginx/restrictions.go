package ingressnginx

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/migrate/settings"
)

// This file keeps the migration from publishing a controller whose clients are restricted. It carries source ranges over. For anything
// else that may restrict clients, headgate.yaml blocks all of them until the user accepts the cause.

const (
	blockKey       = "block.cidrs"
	firewallAdvice = "enforce any restriction in the firewall of the edge hosts, and then accept this finding"
)

// obstacle is a restriction that headgate.yaml cannot express. value is the reviewed input, which is part of the ID but is never shown.
type obstacle struct{ subject, message, value string }

func obstacleAt(f framework.Field, message string) obstacle {
	return obstacle{f.Object().String() + ", " + f.Path(), message, report.CompactJSON(f.Peek())}
}

func (m *migration) readRestrictions() (_ framework.Restrictions, isPrivate bool) {
	var services []*framework.Object
	var balancers [][]framework.Field
	for _, key := range slices.SortedFunc(maps.Keys(m.input.services), snapshot.Key.Compare) {
		if s := m.input.services[key]; m.controller.selectedBy(s) || s == m.exposure.service {
			manifest := framework.ToMap(s)
			manifest["apiVersion"], manifest["kind"] = "v1", "Service" // The items of a cluster's list lack them.
			o := framework.NewObject("", manifest, s.Namespace)
			services = append(services, o)
			if framework.CountsAsBalancer(o) {
				balancers = append(balancers, []framework.Field{o.Field})
			}
		}
	}
	podTemplate := framework.NewObject("", framework.ToMap(m.controller.podTemplate), m.controller.Namespace)
	return framework.RestrictionsOf(balancers...), framework.PrivateServiceAmong(services, podTemplate.Field) != nil
}

func (m *migration) restrictClients() (keepsPorts bool) {
	r, isPrivate := m.readRestrictions()
	obstacles := slices.Clone(m.input.unreadParts[m.controller.Key])
	if isPrivate {
		obstacles = append(obstacles, obstacle{subject: m.controller.String(), message: fmt.Sprintf(
			"the class %q is reachable only inside the cluster or a tailnet, but headgate runs on the edge", m.className())})
	}
	if len(r.Networks) > 0 {
		m.addFinding(Different, m.controller.String(), "its load balancer may be an internal one; if so, give headgate a private address too")
	}
	policy := "allow"
	for _, f := range r.Unknown {
		if framework.IsRangesPolicy(f) && strings.EqualFold(formatValue(f), "deny") && len(m.exposure.otherServices) == 0 {
			policy = "deny"
		} else {
			obstacles = append(obstacles, obstacleAt(f, "this annotation is not converted, and may make the load balancer refuse clients"))
		}
	}
	var ranges []string
	if len(r.Ranges) > 0 {
		ranges = framework.NetworksOf(r.Ranges[0])
	}
	subject := "the source ranges (" + strings.Join(ranges, ", ") + ")"
	// Behind a trusted proxy, such as a CDN, the ranges are the addresses of that proxy, but headgate would test the forwarded client IPs.
	isConvertible := ranges != nil && !r.RangesDiffer && !m.trustsProxy()
	if ranges != nil && !isConvertible {
		obstacles = append(obstacles, obstacleAt(r.Ranges[0],
			subject+" cannot be converted together with trusted proxies, or with a load balancer that has a different list or none"))
	}
	isBlocked := m.blockClients(obstacles)
	if isKeyTaken := m.class == nil && (isBlocked || m.overrides(blockKey)); ranges != nil && isKeyTaken {
		m.addFinding(Different, m.exposure.subject(), subject+" are not carried over, because "+blockKey+" has another value; "+
			"before you admit clients, enforce them in that key or in the firewall of the edge hosts")
	} else if isConvertible {
		m.setSourceRanges(ranges, policy)
	}
	// The ports have a finding of their own, so that accepting one about HTTP does not publish them.
	return len(obstacles)+len(ranges) == 0 || !m.reportPorts()
}

func (m *migration) overrides(key string) bool {
	return slices.ContainsFunc(m.Overrides, func(pair string) bool { return strings.HasPrefix(pair, key+"=") })
}

// reportObstacle reports whether the obstacle stands, because the user has not accepted it. setting is as in Finding.
func (m *migration) reportObstacle(o obstacle, consequence, setting string) bool {
	f := Finding{Level: NotServed, Subject: o.subject, Message: o.message + consequence, Setting: setting}
	f.Cause = report.CauseIDWithValue(o.subject, o.message, o.value)
	if m.Accepted.Has(f.Cause) {
		f = Finding{Level: Alike, Subject: o.subject, Message: report.AcceptedMessage(f.Cause, o.message)}
	}
	m.report.Findings = append(m.report.Findings, f)
	return f.Level != Alike
}

// blockClients cannot use block.cidrs for one of several classes, because that key applies to all. Such a class names an EdgePolicy that
// does not exist yet, and so fails closed.
func (m *migration) blockClients(obstacles []obstacle) (isBlocked bool) {
	consequence, setting := "; block.cidrs therefore rejects all clients; "+firewallAdvice, blockKey
	policy := snapshot.Key{Namespace: m.file.Status.LeaseNamespace, Name: m.className() + "-private"}
	if m.class != nil {
		consequence, setting = "; the class fails closed until the EdgePolicy "+policy.String()+" lists its clients in clients.allow", ""
	}
	for _, o := range obstacles {
		isBlocked = m.reportObstacle(o, consequence, setting) || isBlocked
	}
	if isBlocked && m.class != nil {
		m.class.Policies = append(m.class.Policies, config.DefaultPolicy{Use: policy.String()})
	} else if isBlocked {
		m.setKey(blockKey, "all networks, because the clients of "+m.controller.String()+" may be restricted", "0.0.0.0/0", "::/0")
		m.blocksAll = !m.overrides(blockKey)
	}
	return isBlocked
}

// reportPorts reports whether the TCP and UDP ports must stay closed, because neither block.cidrs nor a policy covers them.
func (m *migration) reportPorts() bool {
	configMaps := m.controller.flag("tcp-services-configmap") + m.controller.flag("udp-services-configmap")
	return configMaps != "" && m.reportObstacle(
		obstacle{m.controller.String(), "headgate.yaml cannot restrict the clients of its TCP and UDP ports", configMaps},
		", and so leaves out their ConfigMaps; "+firewallAdvice, "")
}

// setSourceRanges blocks the networks that the ranges refuse. An allow-list under the key ingressDefaults of headgate.yaml would not be
// enough, because an Ingress could override it with an annotation.
func (m *migration) setSourceRanges(ranges []string, policy string) {
	complement := func(networks []netip.Prefix) []netip.Prefix {
		return slices.Concat(subtractNetworks(netip.PrefixFrom(netip.IPv4Unspecified(), 0), networks),
			subtractNetworks(netip.PrefixFrom(netip.IPv6Unspecified(), 0), networks))
	}
	allowed := parseNetworks(ranges)
	reason := "it admits only " + strings.Join(ranges, ", ") + " (loadBalancerSourceRanges); "
	origin := "all networks outside of loadBalancerSourceRanges of "
	if policy == "deny" {
		allowed = complement(allowed)
		reason = "it admits only clients outside " + strings.Join(ranges, ", ") + " (" + snapshot.SourceRangesPolicy + "); "
		origin = "the denied loadBalancerSourceRanges of "
	}
	if m.class != nil {
		m.restrictClass(allowed, reason)
		return
	}
	// block.cidrs in headgate.yaml overrides block-cidrs of the ConfigMap, so it must include those networks too.
	var blocked []string
	for _, network := range append(complement(allowed), parseNetworks(settings.SplitList(m.configMapValue("block-cidrs")))...) {
		if !slices.Contains(blocked, network.String()) {
			blocked = append(blocked, network.String())
		}
	}
	if m.setKey(blockKey, origin+m.exposure.subject()+", and block-cidrs of the ConfigMap", blocked...) {
		m.addFinding(Different, m.exposure.subject(), reason+"block.cidrs rejects all other clients, and overrides later changes of block-cidrs")
	}
}
