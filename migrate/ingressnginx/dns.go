package ingressnginx

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"headgate/migrate/report"
	"headgate/migrate/settings"
)

// dnsSource holds an object's annotations under one prefix of external-dns. A target overrides the object's status.
type dnsSource struct {
	Ref
	prefix             string
	hostnames, targets []string
}

func dnsSourcesOf(ref Ref, annotations map[string]string) (all []dnsSource) {
	// external-dns 0.22 changed its default prefix.
	for _, prefix := range []string{"external-dns.alpha.kubernetes.io/", "external-dns.kubernetes.io/"} {
		all = append(all, dnsSource{
			Ref: ref, prefix: prefix,
			hostnames: settings.SplitList(annotations[prefix+"hostname"]), targets: settings.SplitList(annotations[prefix+"target"]),
		})
	}
	return all
}

func namedServices(services ...*corev1.Service) (all []dnsSource) {
	for _, s := range services {
		if s != nil {
			all = append(all, dnsSourcesOf(Ref{"Service", keyOf(s)}, s.Annotations)...)
		}
	}
	return slices.DeleteFunc(all, func(s dnsSource) bool { return len(s.hostnames) == 0 })
}

func (m *migration) namedControllerServices() []dnsSource {
	return slices.Concat(namedServices(m.exposure.service), namedServices(m.exposure.otherServices...))
}

func (m *migration) sourcesWithTarget() []dnsSource {
	all := m.namedControllerServices()
	for _, ing := range m.objects.Ingresses {
		if m.controllerServes(ing) {
			all = append(all, dnsSourcesOf(Ref{"Ingress", ing.Key}, ing.Annotations)...)
		}
	}
	return slices.DeleteFunc(all, func(s dnsSource) bool { return len(s.targets) == 0 })
}

func (s dnsSource) setTargetCommand(targets []string) string {
	change := s.prefix + "target=" + strings.Join(targets, ",")
	if len(targets) == 0 {
		change = s.prefix + "target-"
	}
	return report.Kubectl(s.Namespace, "annotate", "--overwrite", strings.ToLower(s.Kind), s.Name, change)
}

func (m *migration) dnsTargets() (all []string) {
	for _, s := range m.sourcesWithTarget() {
		all = append(all, s.targets...)
	}
	return sortedUnique(all)
}

func (m *migration) isNameOfController(target string) bool {
	isTarget := func(name string) bool {
		return strings.EqualFold(strings.TrimSuffix(name, "."), strings.TrimSuffix(target, "."))
	}
	return slices.ContainsFunc(m.namedControllerServices(), func(s dnsSource) bool { return slices.ContainsFunc(s.hostnames, isTarget) })
}

func (m *migration) isOldAddress(target string) bool {
	return slices.Contains(m.exposure.addresses, target)
}

func (m *migration) reviewDNS() {
	names := map[Ref][]string{}
	for _, s := range m.namedControllerServices() {
		names[s.Ref] = append(names[s.Ref], s.hostnames...)
	}
	for _, service := range slices.SortedFunc(maps.Keys(names), Ref.compare) {
		m.addFinding(Different, service.String(), "external-dns publishes "+strings.Join(sortedUnique(names[service]), ", ")+" for this "+
			"Service, and deletes the records when the Service is deleted or loses its address; the plan preserves them")
	}
	// The findings do not list the Ingresses, so that a new Ingress does not invalidate an accepted ID.
	for _, target := range m.dnsTargets() {
		level, advice := Different, "make sure that the record, router or tunnel behind it leads to headgate before ingress-nginx stops"
		switch {
		case m.isOldAddress(target) && m.takesOverAddress():
			level, advice = Alike, "headgate takes this address over"
		case m.isOldAddress(target):
			advice = "the plan changes the annotations"
		case m.isNameOfController(target):
			advice = "it is a name of the controller's Service, which the plan points at headgate"
		}
		m.addFinding(level, "external-dns target "+target, "DNS names with this target do not follow the status of their Ingress; "+advice)
	}
}

// planDNSRecords must precede any change to the Services, because external-dns deletes the records of a Service without an address.
func (m *migration) planDNSRecords() {
	forward := Step{Text: "Some DNS names do not follow the status of an Ingress. " +
		"Set their external-dns target with these commands, and also in your repository. Wait until external-dns has published them."}
	if m.canTakeOverAddress() && !m.takesOverAddress() && len(m.sharers()) == 0 {
		forward.Text += " If you plan to keep the old address, use it as the target."
	}
	rollback := Step{Text: "When ingress-nginx has its address again, restore the external-dns targets."}
	for _, change := range m.targetChanges() {
		forward.Lines = append(forward.Lines, change.source.setTargetCommand(change.targets))
		rollback.Lines = append(rollback.Lines, change.source.setTargetCommand(change.source.targets))
	}
	if len(forward.Lines) > 0 {
		m.addStep(forward, rollback)
	}
	m.planConfiguredClients()
	external := slices.DeleteFunc(m.dnsTargets(), func(target string) bool { return m.isOldAddress(target) || m.isNameOfController(target) })
	if len(external) > 0 {
		subject := "Point the DNS record, router or tunnel for " + strings.Join(external, ", ")
		m.addStep(Step{Text: subject + " at " + strings.Join(m.finalAddresses(), ", ") + "."}, Step{Text: subject + " back at ingress-nginx."})
	}
}

func (m *migration) finalAddresses() []string {
	switch {
	case m.takesOverAddress():
		return m.exposure.addresses
	case len(m.vips()) > 0:
		return m.vips()
	case len(m.file.Publish.Addresses) > 0 && m.controller.flag("publish-status-address") == "":
		return m.file.Publish.Addresses
	}
	return []string{m.newAddress()}
}

type targetChange struct {
	source  dnsSource
	targets []string
}

func (m *migration) targetChanges() (changes []targetChange) {
	pin := func(service *corev1.Service, targets []string) {
		for _, s := range namedServices(service) {
			if len(s.targets) == 0 {
				changes = append(changes, targetChange{s, targets})
			}
		}
	}
	pin(m.exposure.service, m.finalAddresses())
	for _, s := range m.exposure.otherServices {
		if slices.Contains(m.sharers(), s) {
			pin(s, m.finalAddresses())
		} else { // It may be internal, so it must not get the public address.
			pin(s, []string{"VIP-FOR-THIS-SERVICE"})
		}
	}
	if m.takesOverAddress() {
		for _, s := range m.sharersOfOtherWorkloads() {
			pin(s, m.addressesOfSharer(s))
		}
		return changes
	}
	for _, s := range m.sourcesWithTarget() {
		if slices.ContainsFunc(s.targets, m.isOldAddress) {
			others := slices.DeleteFunc(slices.Clone(s.targets), m.isOldAddress)
			changes = append(changes, targetChange{s, append(others, m.finalAddresses()...)})
		}
	}
	return changes
}

func (m *migration) planKeepingDNSNames() {
	var services []string
	for _, s := range m.namedControllerServices() {
		services = append(services, s.String())
	}
	if len(services) > 0 {
		m.addStep(Step{Text: "Before you delete " + strings.Join(slices.Compact(services), ", ") +
			", copy the external-dns annotations to a Service that you keep. Otherwise the DNS records are deleted too."}, Step{})
	}
}
