package ingressnginx

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/report"
)

func (m *migration) canTakeOverAddress() bool {
	return m.exposure.service != nil && len(externalAddresses(m.exposure.service)) > 0 && !m.exposure.isCloudLoadBalancer()
}

func (m *migration) takesOverAddress() bool {
	return m.canTakeOverAddress() && overlap(m.vips(), m.exposure.addresses)
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(text string) bool { return slices.Contains(b, text) })
}

// planAddressTakeover releases the controller's Service last and restores it first. The old load balancer announces the address while
// any Service has it, and in that time no site would respond.
func (m *migration) planAddressTakeover(preface string) {
	if len(m.sharersOfOtherWorkloads()) > 0 && !m.controller.flagEnabled("update-status") {
		m.addStep(Step{Text: "Set status.enabled to true and restart headgate on each edge host. " +
			"It serves a Service only after writing its status."},
			Step{Text: "Set status.enabled to false and restart headgate on each edge host."})
	}
	addresses := strings.Join(m.exposure.addresses, ", ")
	if hidden := m.sharersInValues(); len(hidden) > 0 {
		preface += "First make sure that no Service of " + strings.Join(hidden, ", ") +
			" keeps the address, or no site will respond. If you run migrate with --kubeconfig, this step moves those Services too. "
	}
	forward := Step{Text: preface + "Take " + addresses +
		" from the Service. headgate takes the address as soon as no other machine answers for it. Open connections are lost."}
	rollback := Step{Text: "If headgate has " + addresses +
		": remove it from vip.addresses, restart headgate-vip on each edge host, and return it to the Service."}
	release, restore := addressPatches(m.exposure.service)
	rollback.Lines = []string{restore.command()}
	sharers := m.sharers()
	for _, s := range sharers {
		releaseSharer, restoreSharer := addressPatches(s)
		forward.Lines = append(forward.Lines, releaseSharer.command())
		rollback.Lines = append(rollback.Lines, restoreSharer.command())
		if !m.controller.selectedBy(s) {
			adopt, abandon := m.adoptionPatches(s)
			forward.Lines = append(forward.Lines, adopt.command())
			rollback.Lines = slices.Insert(rollback.Lines, 0, abandon.command())
		}
	}
	forward.Lines = append(forward.Lines, release.command())
	if len(sharers) > 0 {
		forward.Text += " The same commands move " + describeServices(sharers...) + ". Their ports do not respond until the last command, " +
			"so run the commands without a pause. With GitOps, suspend the sync until the repository has the same changes. " +
			"Then remove the address from the pools of the old load balancer."
		rollback.Text += " The address must be in a pool of the old load balancer again."
	}
	m.addStep(forward, rollback)
}

// servicePatch is a JSON merge patch, in which nil removes a field.
type servicePatch struct {
	service           *corev1.Service
	annotations, spec jsonObject
}

func (p servicePatch) command() string {
	patch := jsonObject{"spec": p.spec}
	if len(p.annotations) > 0 {
		patch["metadata"] = jsonObject{"annotations": p.annotations}
	}
	return report.Kubectl(p.service.Namespace, "patch", "service", p.service.Name, "--type", "merge", "-p", report.CompactJSON(patch))
}

func addressPatches(s *corev1.Service) (release, restore servicePatch) {
	release = servicePatch{s, jsonObject{}, jsonObject{"type": corev1.ServiceTypeClusterIP}}
	restore = servicePatch{s, jsonObject{}, jsonObject{"type": cmp.Or(s.Spec.Type, corev1.ServiceTypeClusterIP)}}
	for field, value := range (jsonObject{
		"externalIPs": s.Spec.ExternalIPs, "externalTrafficPolicy": s.Spec.ExternalTrafficPolicy, "loadBalancerClass": s.Spec.LoadBalancerClass,
		"loadBalancerSourceRanges": s.Spec.LoadBalancerSourceRanges, "allocateLoadBalancerNodePorts": s.Spec.AllocateLoadBalancerNodePorts,
	}) {
		if asJSON := report.CompactJSON(value); asJSON != `""` && asJSON != "null" {
			release.spec[field], restore.spec[field] = nil, value
		}
	}
	// The API server allows this annotation only on a LoadBalancer.
	if ranges, isSet := s.Annotations[snapshot.SourceRangesAnnotation]; isSet {
		release.annotations[snapshot.SourceRangesAnnotation], restore.annotations[snapshot.SourceRangesAnnotation] = nil, ranges
	}
	// Without a request, the restored Service might get another address.
	if assigned := s.Status.LoadBalancer.Ingress; len(requestedAddresses(s)) == 0 && len(assigned) == 1 {
		restore.spec["loadBalancerIP"] = assigned[0].IP
	}
	return release, restore
}

// adoptionPatches hands a released Service to headgate and back. Kubernetes lets loadBalancerClass change only together with the type.
func (m *migration) adoptionPatches(s *corev1.Service) (adopt, abandon servicePatch) {
	abandon, adopt = addressPatches(s)
	delete(adopt.spec, "externalIPs")
	delete(adopt.spec, "loadBalancerIP")
	maps.Copy(adopt.spec, jsonObject{"type": corev1.ServiceTypeLoadBalancer, "loadBalancerClass": m.file.LoadBalancer.Class})
	abandon.spec["loadBalancerClass"] = nil
	for name, value := range map[string]string{
		"address-pool": sharedPool, "allow-shared-ip": sharedPool, "loadBalancerIPs": strings.Join(m.addressesOfSharer(s), ","),
	} {
		adopt.annotations[snapshot.ServicePrefix+name], abandon.annotations[snapshot.ServicePrefix+name] = value, nil
	}
	return adopt, abandon
}
