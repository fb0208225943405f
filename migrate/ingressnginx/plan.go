package ingressnginx

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"

	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/internal/shell"
	"headgate/migrate/report"
)

type jsonObject = map[string]any

// rollback is an empty Step if there is nothing to undo. It goes to the front of the rollback plan, which undoes the steps in reverse
// order.
func (m *migration) addStep(forward, rollback Step) {
	m.report.Plan = append(m.report.Plan, forward)
	if rollback.Text != "" {
		m.report.Rollback = slices.Insert(m.report.Rollback, 0, rollback)
	}
}

func (m *migration) buildPlan() {
	m.planManualChanges()
	m.planSideBySide(m.compareCommand())
	m.planNamesOfSharers()
	// headgate must take over writing the Ingress status before the controller's Service loses its address. Otherwise ingress-nginx would
	// write an empty status, and external-dns would delete the DNS records.
	if m.controller.flagEnabled("update-status") {
		m.addStep(m.statusSteps())
	}
	m.planClientCutover()
	m.planRemoval()
}

func (m *migration) planManualChanges() {
	m.Accepted.Apply(m.report.Findings)
	if !m.report.Ready() {
		m.addStep(Step{Text: "Make the manual changes listed above, and run this command again with --force."}, Step{})
	}
}

func (m *migration) planSideBySide(compareCommands ...string) {
	m.addStep(Step{
		Text:  "Let headgate read the cluster, and make a kubeconfig with a token of its ServiceAccount (docs/start/quick-start.md).",
		Lines: []string{"headgate bootstrap --minimal " + m.roleFlags() + " --out KUBECONFIG"},
	}, Step{})
	start := Step{Text: "Start headgate on each edge host. ingress-nginx still gets all requests."}
	lacksVIP := len(m.vips()) == 0
	if lacksVIP {
		addresses := "a free address for their VIP"
		if len(m.file.IngressClasses) > 0 {
			addresses = "the addresses of the classes as their VIPs"
		}
		start.Text = "Write the edge hosts and " + addresses + " into headgate.yaml, or pass them with --set. " + start.Text
	}
	// Several edge hosts need a shared key.
	if lacksVIP || len(m.file.Gossip.Peers) > 0 {
		start.Text += " Hosts that share a VIP need the same key: make it with 'headgate gossip genkey --out " +
			m.file.Gossip.KeyFile + "', and copy it."
	}
	if m.effective.IngressDefaults.EnableModSecurity ||
		slices.ContainsFunc(m.report.Annotations, func(a report.Annotation) bool { return a.Name == "enable-modsecurity" }) {
		start.Lines = append(start.Lines, "apt install libnginx-mod-http-modsecurity modsecurity-crs")
	}
	if m.effective.Brotli.Enabled {
		start.Lines = append(start.Lines, "apt install libnginx-mod-http-brotli-filter")
	}
	start.Lines = append(start.Lines, "install -m 640 -g headgate KUBECONFIG /etc/headgate/kubeconfig",
		"install -m 644 headgate.yaml /etc/headgate/headgate.yaml",
		"headgate doctor", "systemctl enable --now headgate && systemctl restart headgate-vip", "headgate status --wait")
	m.addStep(start, Step{
		Text:  "Stop headgate on each edge host once it gets no more requests.",
		Lines: []string{"systemctl disable --now headgate headgate-vip headgate-proxy headgate-stream"},
	})
	m.addStep(Step{Text: report.TrustEdgeHosts}, Step{})
	m.addStep(Step{Text: "Compare the responses of both gateways, and continue only when every difference is acceptable. " +
		"If you plan to change the DNS records, lower their TTL now.",
		Lines: compareCommands}, Step{})
}

func (m *migration) compareCommand() string {
	return "headgate compare --old " + shell.Quote(m.oldAddress()) + " --new " + shell.Quote(m.withListenerPorts(m.newAddress()))
}

func (m *migration) newAddress() string {
	for _, vip := range m.vips() {
		if !slices.Contains(m.exposure.addresses, vip) {
			return vip
		}
	}
	return "EDGE-ADDRESS"
}

func (m *migration) oldAddress() string {
	s := m.exposure.service
	hasOnlyNodePorts := s != nil && s.Spec.Type == corev1.ServiceTypeNodePort && len(s.Spec.ExternalIPs) == 0
	if hasOnlyNodePorts {
		nodePorts := map[string]string{"http": "HTTP-NODEPORT", "https": "HTTPS-NODEPORT"}
		for _, p := range s.Spec.Ports {
			for scheme := range nodePorts {
				if p.NodePort != 0 && m.controller.targetPort(p) == m.controller.flag(scheme+"-port") {
					nodePorts[scheme] = itoa(p.NodePort)
				}
			}
		}
		return "NODE-ADDRESS:" + nodePorts["http"] + "," + nodePorts["https"]
	}
	address := "OLD-ADDRESS"
	if len(m.exposure.addresses) > 0 {
		address = m.exposure.addresses[0]
	}
	httpPorts, _ := m.externalPorts(corev1.ProtocolTCP, m.controller.flag("http-port"))
	httpsPorts, _ := m.externalPorts(corev1.ProtocolTCP, m.controller.flag("https-port"))
	httpPort, httpsPort := "80", "443"
	if len(httpPorts) > 0 {
		httpPort = httpPorts[0]
	}
	if len(httpsPorts) > 0 {
		httpsPort = httpsPorts[0]
	}
	return joinPorts(address, httpPort, httpsPort)
}

func (m *migration) withListenerPorts(address string) string {
	firstPort := func(listeners []netip.AddrPort, defaultPort string) string {
		if len(listeners) == 0 {
			return defaultPort
		}
		return fmt.Sprint(listeners[0].Port())
	}
	return joinPorts(address, firstPort(m.file.Listeners.HTTP, "80"), firstPort(m.file.Listeners.HTTPS, "443"))
}

func joinPorts(address, http, https string) string {
	if http == "80" && https == "443" {
		return address
	}
	if strings.Contains(address, ":") {
		address = "[" + address + "]"
	}
	return address + ":" + http + "," + https
}

func (m *migration) planClientCutover() {
	m.planDNSRecords()
	switch {
	case m.takesOverAddress():
		const noPreface = ""
		m.planAddressTakeover(noPreface)
	case !m.canTakeOverAddress() || len(m.sharers()) > 0: // Taking over a shared address needs a pool, which this headgate.yaml lacks.
		m.planDNSChange()
	default: // the user has not chosen, so describe both ways
		m.planDNSChange()
		m.planAddressTakeover(
			"Skip this step if you change the DNS records. To keep the old address instead, " +
				"add it to vip.addresses and " + m.addressSettingName() +
				", and restart headgate-vip and headgate. ")
	}
}

func (m *migration) planDNSChange() {
	forward := Step{
		Text: "Point the DNS names, or the load balancer in front, at " + m.newAddress() +
			". Both gateways serve until the last client has moved.",
	}
	rollback := Step{Text: "Point the DNS names, or the load balancer in front, back at ingress-nginx."}
	m.addStep(forward, rollback)
}

func (m *migration) addressSettingName() string {
	if m.class != nil {
		return "the addresses of the class"
	}
	return "publish.addresses"
}

func (m *migration) statusSteps() (forward, rollback Step) {
	const dnsNote = "With external-dns, this step moves the DNS names of the Ingresses that have no target annotation."
	forward = Step{Text: "Let headgate write the status of the Ingresses. " +
		"Give ingress-nginx --update-status=false, which restarts its pods. Then set status.enabled to true, set " + m.addressSettingName() +
		" to the addresses that clients will use, and restart headgate on each edge host. " + dnsNote}
	rollback = Step{
		Text: "Set status.enabled to false and restart headgate on each edge host. Then let ingress-nginx write the status again. " + dnsNote,
	}
	// Add kubectl commands that append the flag to the container's arguments. If a shell script starts the controller (sh -c "..."), the flag
	// would not reach the controller, so the steps then have no commands.
	container := m.controller.container()
	// commandLine returns Command and Args as one list, but splits a script into words. So a different length reveals a script.
	usesShellScript := len(commandLine(*container)) != len(container.Command)+len(container.Args)
	if len(container.Args) > 0 && !usesShellScript {
		appendArg := func(arg string) []string {
			path := fmt.Sprintf("/spec/template/spec/containers/%d/args/-", m.controller.containerIndex)
			return []string{m.workloadPatchCommand("json", []any{jsonObject{"op": "add", "path": path, "value": arg}})}
		}
		// The rollback appends the flag again instead of removing it, because the last occurrence of a flag wins.
		forward.Lines, rollback.Lines = appendArg("--update-status=false"), appendArg("--update-status=true")
	}
	return forward, rollback
}

func (m *migration) workloadPatchCommand(patchType string, patch any) string {
	return report.Kubectl(m.controller.Namespace, "patch", strings.ToLower(m.controller.kind), m.controller.Name, "--type", patchType,
		"-p", report.CompactJSON(patch))
}

func (m *migration) planRemoval() {
	stop := Step{Text: "Stop ingress-nginx when it gets no more requests, including requests from pods through its Service."}
	start := Step{Text: "Start ingress-nginx, and wait until its pods are ready."}
	if m.controller.kind == "Deployment" {
		scale := func(replicas int32) string {
			return report.Kubectl(m.controller.Namespace, "scale", "deployment", m.controller.Name, "--replicas", itoa(replicas))
		}
		stop.Lines, start.Lines = []string{scale(0)}, []string{scale(m.controller.replicas)}
	} else {
		// A DaemonSet cannot be scaled to zero, so stop it with a node selector that matches no node.
		setNodeSelector := func(value any) string {
			return m.workloadPatchCommand("merge", jsonObject{
				"spec": jsonObject{"template": jsonObject{"spec": jsonObject{"nodeSelector": jsonObject{"headgate.io/stopped": value}}}},
			})
		}
		stop.Lines = []string{setNodeSelector("true")}
		start.Lines = []string{setNodeSelector(nil)}
	}
	start.Lines = append(start.Lines,
		report.Kubectl(m.controller.Namespace, "rollout", "status", strings.ToLower(m.controller.kind), m.controller.Name))
	// While ingress-nginx is stopped, its admission webhook would reject every change of an Ingress, unless its failurePolicy is Ignore.
	if ignorePatches := m.webhookPatches(admissionregistrationv1.Ignore); len(ignorePatches) > 0 {
		stop.Text += " First set the failurePolicy of its webhook to Ignore, or every change of an Ingress will be rejected."
		stop.Lines = slices.Concat(ignorePatches, stop.Lines)
		start.Lines = append(start.Lines, m.webhookPatches(admissionregistrationv1.Fail)...)
	}
	m.addStep(stop, start)
	m.planKeepingDNSNames()
	if kept := m.objectsToKeep(); len(kept) > 0 {
		m.addStep(Step{
			Text: "Delete ingress-nginx only when you no longer need to roll back. " +
				"Keep these objects, which headgate still reads: " + strings.Join(kept, ", ") +
				". 'helm uninstall' or deleting the namespace would delete them too, so move them into your own manifests first. " +
				"Without the controller's ConfigMap a new edge host serves nothing, unless you have moved its settings into headgate.yaml " +
				"(docs/migration/from-ingress-nginx.md).",
		}, Step{})
	}
}

// webhookPatches returns the kubectl commands that set the failurePolicy of the controller's admission webhooks. It leaves out the
// webhooks that have the policy Ignore in the input, so that a rollback does not change those to Fail.
func (m *migration) webhookPatches(policy admissionregistrationv1.FailurePolicyType) []string {
	var lines []string
	for _, configuration := range m.input.webhooks {
		for i, w := range configuration.Webhooks {
			failsOpen := w.FailurePolicy != nil && *w.FailurePolicy == admissionregistrationv1.Ignore
			if w.ClientConfig.Service == nil || failsOpen {
				continue
			}
			s := m.input.services[snapshot.Key{Namespace: w.ClientConfig.Service.Namespace, Name: w.ClientConfig.Service.Name}]
			if s != nil && m.controller.selectedBy(s) {
				patch := []any{jsonObject{"op": "add", "path": fmt.Sprintf("/webhooks/%d/failurePolicy", i), "value": policy}}
				lines = append(lines,
					report.Kubectl("", "patch", "validatingwebhookconfiguration", configuration.Name, "--type", "json", "-p", report.CompactJSON(patch)))
			}
		}
	}
	return lines
}

// objectsToKeep lists the objects of the ingress-nginx installation that headgate still reads after the migration.
func (m *migration) objectsToKeep() []string {
	var all []string
	for _, class := range m.objects.IngressClasses {
		if m.ownsClass(class) {
			all = append(all, "IngressClass "+class.Name)
		}
	}
	configMaps := m.file.Compat.IngressNginx
	certificate := m.defaultCertificate()
	if m.class != nil {
		configMaps = config.IngressNginx{ConfigMap: m.class.ConfigMap, TCPServices: m.class.TCPServices, UDPServices: m.class.UDPServices}
	}
	for _, object := range []struct{ kind, name string }{
		{"ConfigMap", configMaps.ConfigMap}, {"ConfigMap", configMaps.TCPServices}, {"ConfigMap", configMaps.UDPServices},
		{"ConfigMap", m.configMapValue("add-headers")}, {"ConfigMap", m.configMapValue("proxy-set-headers")},
		{"Secret", certificate}, {"Service", m.file.ErrorBackend},
	} {
		if object.name != "" {
			all = append(all, object.kind+" "+object.name)
		}
	}
	return all
}
