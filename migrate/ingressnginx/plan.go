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

type object = map[string]any

// addStep appends a step to the migration plan. Unless rollback is empty, it is prepended to the rollback plan (WayBack), which undoes
// the steps in reverse order.
func (m *migration) step(forth, back Step) {
	m.report.Plan = append(m.report.Plan, forth)
	if back.Text != "" {
		m.report.WayBack = slices.Insert(m.report.WayBack, 0, back)
	}
}

// buildPlan writes the instructions, with shell commands, by which the user moves traffic from ingress-nginx to headgate.
func (m *migration) plan() {
	m.planManualChanges()
	m.planSideBySide(m.compareCommand())
	// headgate must take over writing the Ingress status before the Service loses its address. Otherwise ingress-nginx would write an
	// empty status, and external-dns would delete the DNS records.
	if m.old.on("update-status") {
		m.step(m.statusSteps())
	}
	m.planClients()
	m.planRemoval()
}

func (m *migration) planManualChanges() {
	if !m.report.Ready() {
		m.step(Step{Text: "Make the manual changes listed above, and run this command again with --force."}, Step{})
	}
}

// planSideBySide adds the steps that start headgate next to ingress-nginx and compare the responses of both.
func (m *migration) planSideBySide(comparisons ...string) {
	m.step(Step{Text: "Let headgate read the cluster, and make a kubeconfig with a token of its ServiceAccount (docs/start/first-cluster.md).", Lines: []string{
		"kubectl apply -f rbac.yaml", report.Kubectl("headgate-system", "create", "token", m.name, "--duration=8760h"),
	}}, Step{})
	start := Step{Text: "Start headgate on each edge host. ingress-nginx still gets all requests."}
	if len(m.vips()) == 0 {
		addresses := "a free address for their VIP"
		if len(m.file.IngressClasses) > 0 {
			addresses = "the addresses of the classes as their VIPs"
		}
		start.Text = "Write the edge hosts and " + addresses + " into headgate.yaml, or give them by --set. " + start.Text
	}
	if len(m.vips()) == 0 || len(m.file.Gossip.Peers) > 0 {
		start.Text += " Hosts that share a VIP need the same key: make it with 'headgate gossip genkey --out " + m.file.Gossip.KeyFile + "', and copy it."
	}
	if m.effective.IngressDefaults.EnableModSecurity || slices.ContainsFunc(m.report.Annotations, func(a report.Annotation) bool { return a.Name == "enable-modsecurity" }) {
		start.Lines = append(start.Lines, "apt install libnginx-mod-http-modsecurity modsecurity-crs")
	}
	if m.effective.Brotli.Enabled {
		start.Lines = append(start.Lines, "apt install libnginx-mod-http-brotli-filter")
	}
	start.Lines = append(start.Lines, "install -m 640 -g headgate KUBECONFIG /etc/headgate/kubeconfig", "install -m 644 headgate.yaml /etc/headgate/headgate.yaml",
		"headgate doctor", "systemctl enable --now headgate && systemctl restart headgate-vip", "headgate status --wait")
	m.step(start, Step{Text: "Stop headgate on each edge host once it gets no more requests.", Lines: []string{"systemctl disable --now headgate headgate-vip headgate-proxy headgate-stream"}})
	m.step(Step{Text: "Ask both gateways the same, and go on when you accept every difference. " +
		"Lower the TTL of the DNS names now if you will change them.",
		Lines: comparisons}, Step{})
}

func (m *migration) compareCommand() string {
	return "headgate compare --old " + shell.Word(m.oldAddress()) + " --new " + shell.Word(m.withPorts(m.newAddress()))
}

// newAddress returns a virtual IP (VIP) of headgate that ingress-nginx does not use, or a placeholder if there is none.
func (m *migration) newAddress() string {
	for _, vip := range m.vips() {
		if !slices.Contains(m.front.addresses, vip) {
			return vip
		}
	}
	return "EDGE-ADDRESS"
}

// oldAddress returns the address and ports of ingress-nginx for `headgate compare`. Unknown parts become upper-case placeholders.
func (m *migration) oldAddress() string {
	if s := m.front.service; s != nil && s.Spec.Type == corev1.ServiceTypeNodePort && len(s.Spec.ExternalIPs) == 0 {
		ports := map[string]string{"http": "HTTP-NODEPORT", "https": "HTTPS-NODEPORT"}
		for _, p := range s.Spec.Ports {
			for scheme := range ports {
				if p.NodePort != 0 && m.old.target(p) == m.old.flag(scheme+"-port") {
					ports[scheme] = itoa(p.NodePort)
				}
			}
		}
		return "NODE-ADDRESS:" + ports["http"] + "," + ports["https"]
	}
	address := "OLD-ADDRESS"
	if len(m.front.addresses) > 0 {
		address = m.front.addresses[0]
	}
	http, _ := m.outerPorts(corev1.ProtocolTCP, m.old.flag("http-port"))
	https, _ := m.outerPorts(corev1.ProtocolTCP, m.old.flag("https-port"))
	return joinPorts(address, append(http, "80")[0], append(https, "443")[0]) // the first port of each list, or the default
}

// withListenerPorts appends headgate's HTTP and HTTPS ports to an address.
func (m *migration) withPorts(address string) string {
	first := func(listeners []netip.AddrPort, usual string) string {
		if len(listeners) == 0 {
			return usual
		}
		return fmt.Sprint(listeners[0].Port())
	}
	return joinPorts(address, first(m.file.Listeners.HTTP, "80"), first(m.file.Listeners.HTTPS, "443"))
}

// joinPorts formats an address for `headgate compare`, such as 192.0.2.1:8080,8443. It omits the ports if they are 80 and 443.
func joinPorts(address, http, https string) string {
	if http == "80" && https == "443" {
		return address
	}
	if strings.Contains(address, ":") {
		address = "[" + address + "]"
	}
	return address + ":" + http + "," + https
}

// planClients adds the steps that move the clients to headgate, by changing DNS or by taking over the address of the controller's Service.
func (m *migration) planClients() {
	addresses := strings.Join(m.front.addresses, ", ")
	text := "Take " + addresses + " from the Service. headgate answers for it as soon as nobody else does; open connections end."
	s := m.front.service
	movable := s != nil && len(addressesOf(s)) > 0 && !m.front.inCloud()
	if !movable || !slices.ContainsFunc(m.vips(), func(vip string) bool { return slices.Contains(m.front.addresses, vip) }) {
		m.step(Step{Text: "Point the DNS names, or the load balancer in front, at " + m.newAddress() + ". Both gateways serve until the last client has moved."},
			Step{Text: "Point the DNS names, or the load balancer in front, back at ingress-nginx."})
		text = "Only if you keep the address instead of changing DNS: add it to vip.addresses and " + m.addressKey() +
			", and restart headgate-vip and headgate. " + text
	}
	if !movable {
		return
	}
	take, restore := addressPatches(s)
	patch := func(spec object) []string {
		return []string{report.Kubectl(s.Namespace, "patch", "service", s.Name, "--type", "merge", "-p", report.Compact(object{"spec": spec}))}
	}
	m.step(Step{Text: text, Lines: patch(take)},
		Step{Text: "If headgate has " + addresses + ": remove it from vip.addresses, restart headgate-vip on each host, and return it to the Service.", Lines: patch(restore)})
}

// addressPatches returns two merge patches for a Service's spec: release removes its external addresses, and restore brings them back.
func addressPatches(s *corev1.Service) (take, restore object) {
	take = object{"type": corev1.ServiceTypeClusterIP}
	restore = object{"type": s.Spec.Type}
	move := func(field string, value any) {
		if !slices.Contains([]string{`""`, "null"}, report.Compact(value)) {
			take[field] = nil
			restore[field] = value
		}
	}
	move("externalIPs", s.Spec.ExternalIPs)
	move("externalTrafficPolicy", s.Spec.ExternalTrafficPolicy)
	move("loadBalancerClass", s.Spec.LoadBalancerClass)
	move("loadBalancerSourceRanges", s.Spec.LoadBalancerSourceRanges)
	move("allocateLoadBalancerNodePorts", s.Spec.AllocateLoadBalancerNodePorts)
	if status := s.Status.LoadBalancer.Ingress; s.Spec.LoadBalancerIP == "" && pinnedAddresses(s) == "" && len(status) == 1 {
		restore["loadBalancerIP"] = status[0].IP // otherwise the Service might get a different address
	}
	if s.Spec.Type == "" {
		restore["type"] = corev1.ServiceTypeClusterIP
	}
	return take, restore
}

// addressKey names the setting that holds the addresses which headgate publishes to clients, for use in the text of a step.
func (m *migration) addressKey() string {
	if m.class != nil {
		return "the addresses of the class"
	}
	return "publish.addresses"
}

// statusSteps returns the step that lets headgate write the Ingress status instead of ingress-nginx, and its rollback.
func (m *migration) statusSteps() (forth, back Step) {
	const both = "With external-dns, this step moves the DNS names."
	forth = Step{Text: "Hand the status of the Ingresses over. Give ingress-nginx --update-status=false, which restarts its pods. " +
		"Then set status.enabled to true and " + m.addressKey() + " to what clients will use, and restart headgate on each host. " + both}
	back = Step{Text: "Set status.enabled to false and restart headgate on each host. Then let ingress-nginx write the status again. " + both}
	// A patch can append the flag only if the container has plain arguments, and not a shell script that starts the controller.
	if args := m.old.container().Args; len(args) > 0 && len(commandLine(*m.old.container())) == len(args)+len(m.old.container().Command) {
		add := func(arg string) []string {
			path := fmt.Sprintf("/spec/template/spec/containers/%d/args/-", m.old.index)
			return []string{m.patchWorkload("json", []any{object{"op": "add", "path": path, "value": arg}})}
		}
		forth.Lines, back.Lines = add("--update-status=false"), add("--update-status=true") // the last flag wins
	}
	return forth, back
}

func (m *migration) patchWorkload(how string, patch any) string {
	return report.Kubectl(m.old.Namespace, "patch", strings.ToLower(m.old.kind), m.old.Name, "--type", how, "-p", report.Compact(patch))
}

// planRemoval adds the steps that stop and finally delete ingress-nginx.
func (m *migration) planRemoval() {
	stop := Step{Text: "When ingress-nginx gets no more requests, also none from pods through its Service, stop it."}
	start := Step{Text: "Start ingress-nginx, and wait until its pods are ready."}
	if m.old.kind == "Deployment" {
		scale := func(replicas int32) string {
			return report.Kubectl(m.old.Namespace, "scale", "deployment", m.old.Name, "--replicas", itoa(replicas))
		}
		stop.Lines, start.Lines = []string{scale(0)}, []string{scale(m.old.replicas)}
	} else {
		// A DaemonSet cannot be scaled to zero, so stop it with a node selector that matches no node.
		onNodes := func(value any) string {
			return m.patchWorkload("merge", object{"spec": object{"template": object{"spec": object{"nodeSelector": object{"headgate.io/stopped": value}}}}})
		}
		stop.Lines, start.Lines = []string{onNodes("true")}, []string{onNodes(nil)}
	}
	start.Lines = append(start.Lines, report.Kubectl(m.old.Namespace, "rollout", "status", strings.ToLower(m.old.kind), m.old.Name))
	if ignore := m.webhookPatches(admissionregistrationv1.Ignore); len(ignore) > 0 {
		stop.Text += " Disarm its webhook first, which would refuse every change of an Ingress."
		stop.Lines, start.Lines = append(ignore, stop.Lines...), append(start.Lines, m.webhookPatches(admissionregistrationv1.Fail)...)
	}
	m.step(stop, start)
	if kept := m.stillRead(); len(kept) > 0 {
		m.step(Step{Text: "Delete ingress-nginx only when you no longer need the way back, and keep what headgate still reads: " + strings.Join(kept, ", ") +
			". 'helm uninstall' and the deletion of its namespace take these along, so move them into manifests of your own first. " +
			"Without the controller's ConfigMap a new edge host serves nothing, unless you have moved its settings into headgate.yaml " +
			"(docs/howto/from-ingress-nginx.md)."}, Step{})
	}
}

// webhookPatches returns the kubectl commands that set the failurePolicy of the controller's admission webhooks. It covers only the
// webhooks that currently reject changes while the controller is down.
func (m *migration) webhookPatches(policy admissionregistrationv1.FailurePolicyType) []string {
	var lines []string
	for _, configuration := range m.in.webhooks {
		for i, w := range configuration.Webhooks {
			if w.ClientConfig.Service == nil || w.FailurePolicy != nil && *w.FailurePolicy == admissionregistrationv1.Ignore {
				continue
			}
			s := m.in.services[snapshot.Key{Namespace: w.ClientConfig.Service.Namespace, Name: w.ClientConfig.Service.Name}]
			if s != nil && m.old.selectedBy(s) {
				patch := []any{object{"op": "add", "path": fmt.Sprintf("/webhooks/%d/failurePolicy", i), "value": policy}}
				lines = append(lines, report.Kubectl("", "patch", "validatingwebhookconfiguration", configuration.Name, "--type", "json", "-p", report.Compact(patch)))
			}
		}
	}
	return lines
}

// objectsToKeep lists the objects of the ingress-nginx installation that headgate still reads after the migration.
func (m *migration) stillRead() []string {
	var all []string
	for _, class := range m.all.IngressClasses {
		if m.owns(class) {
			all = append(all, "IngressClass "+class.Name)
		}
	}
	names := m.file.Compat.IngressNginx
	certificate := m.defaultCertificate()
	if m.class != nil {
		names = config.IngressNginx{ConfigMap: m.class.ConfigMap, TCPServices: m.class.TCPServices, UDPServices: m.class.UDPServices}
	}
	for _, named := range [][2]string{
		{"ConfigMap", names.ConfigMap}, {"ConfigMap", names.TCPServices}, {"ConfigMap", names.UDPServices},
		{"ConfigMap", m.setting("add-headers")}, {"ConfigMap", m.setting("proxy-set-headers")},
		{"Secret", certificate}, {"Service", m.file.ErrorBackend},
	} {
		if named[1] != "" {
			all = append(all, named[0]+" "+named[1])
		}
	}
	return all
}
