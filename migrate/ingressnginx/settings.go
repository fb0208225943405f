package ingressnginx

import (
	"fmt"
	"slices"
	"strings"

	"headgate/config"
	"headgate/migrate/report"
	"headgate/migrate/settings"
)

func (m *migration) configure() error {
	m.deriveKeys()
	if err := m.applyOverrides(); err != nil {
		return err
	}
	m.setPublishAddresses()
	if err := m.addSharedPool(m); err != nil {
		return err
	}
	m.report.Settings = m.file.Finish()
	return nil
}

func (m *migration) deriveKeys() {
	m.setKey("kubeconfig",
		"the file in which 'headgate init' stores this edge host's credentials for the cluster", "/etc/headgate/kubeconfig")
	m.setNamespaces()
	if m.class != nil {
		m.setClass()
	} else {
		m.setClassNames()
	}
	for _, mapping := range []struct{ flag, key string }{
		{"annotations-prefix", "annotationsPrefix"},
		{"configmap", "compat.ingressNginx.configMap"},
		{"default-ssl-certificate", "defaultCertificate"},
		{"default-backend-service", "errorBackend"},
	} {
		isPerClass := strings.HasPrefix(mapping.key, "compat.") || mapping.key == "defaultCertificate"
		if m.class != nil && isPerClass {
			continue // setClass has already stored it
		}
		// Copy only a flag that is on the command line. So read the map directly, because m.controller.flag would also return a default.
		if value := m.controller.flags[mapping.flag]; value != "" {
			m.setKey(mapping.key, "--"+mapping.flag, value)
		}
	}
	if keepsPorts := m.restrictClients(); keepsPorts {
		m.setPortMaps()
	}
	m.setKey("compat.ingressNginx.sameEndpoints",
		"session cookies and upstream-hash-by choose the same pods as in ingress-nginx, so both gateways can run side by side", "true")
	m.overrideConfigMap()
	m.setSharedConfigMaps()
	m.setListeners()
	m.setStatus()
}

func (m *migration) setPortMaps() {
	if m.class != nil {
		m.class.TCPServices, m.class.UDPServices = m.controller.flag("tcp-services-configmap"), m.controller.flag("udp-services-configmap")
		return
	}
	for _, protocol := range []string{"tcp", "udp"} {
		if flag := protocol + "-services-configmap"; m.controller.flag(flag) != "" {
			m.setKey("compat.ingressNginx."+protocol+"Services", "--"+flag, m.controller.flag(flag))
		}
	}
}

// origin tells the user where the value comes from. If the value is invalid for headgate, setKey returns false and adds a finding, which
// does not show the value.
func (m *migration) setKey(key, origin string, values ...string) bool {
	if !m.file.SetIfValid(key, origin, values...) {
		reason := "its value is not valid for headgate"
		if strings.Contains(strings.Join(values, ""), "$(") { // an unresolved variable of the container, such as $(POD_NAMESPACE)
			reason = "its value contains a variable that the manifest does not define"
		}
		m.askForKey(key, NotServed, origin, fmt.Sprintf("%s, so headgate.yaml lacks %s; give --set %[2]s=VALUE", reason, key))
		return false
	}
	return true
}

// overrideConfigMap sets the keys for which headgate would behave wrongly if it simply followed the ingress-nginx ConfigMap.
func (m *migration) overrideConfigMap() {
	const snippetsOffSinceMinor = 9 // ingress-nginx 1.9 turned snippets off by default
	// Since that version, ingress-nginx runs no snippets unless the ConfigMap allows them. headgate translates them unless the ConfigMap
	// forbids them. So if the ConfigMap says nothing, turn them off explicitly.
	configMapSaysNothing := m.isConfigMapKnown() && m.configMapValue("allow-snippet-annotations") == ""
	if configMapSaysNothing && m.controller.minorVersionAtLeast(snippetsOffSinceMinor) {
		m.setKey("snippets", "ingress-nginx "+m.controller.version+" ignores the snippets of Ingresses unless allow-snippet-annotations is set",
			string(config.IgnoreSnippets))
	}
	if workers := m.configMapValue("worker-processes"); workers != "" && workers != "auto" {
		const onePerCore = "0"
		m.setKey("proxy.workerProcesses",
			"one worker per core; the ConfigMap's worker-processes is not used, because it was sized for a pod", onePerCore)
	}
}

// setSharedConfigMaps fills the key sharedConfigMaps, so that headgate may read the ConfigMaps that ingress-nginx reads from other
// namespaces today.
func (m *migration) setSharedConfigMaps() {
	var names, origins []string
	// Two keys of the controller's ConfigMap name further ConfigMaps, which hold headers. headgate must be told about such a ConfigMap if it
	// is outside the watched namespaces. If m.file.Namespaces is empty, all namespaces are watched.
	for _, settingName := range []string{"add-headers", "proxy-set-headers"} {
		name, ok := config.ParseKey(m.configMapValue(settingName))
		isInWatchedNamespace := len(m.file.Namespaces) == 0 || slices.Contains(m.file.Namespaces, name.Namespace)
		if ok && !isInWatchedNamespace {
			names = append(names, name.String())
			origins = append(origins, settingName+" of the ConfigMap")
		}
	}
	for _, ing := range m.objects.Ingresses {
		for _, r := range m.references(ing) {
			// ingress-nginx always lets custom-headers name another namespace. Other annotations need allow-cross-namespace-resources.
			allowed := r.annotation == "custom-headers" || m.allowsCrossNamespace()
			isConfigMapElsewhere := r.Kind == "ConfigMap" && r.Namespace != ing.Namespace
			if isConfigMapElsewhere && allowed && m.controllerServes(ing) {
				names = append(names, r.Key.String())
				origins = append(origins, "annotation "+r.annotation)
			}
		}
	}
	if len(names) > 0 {
		m.setKey("sharedConfigMaps",
			"ConfigMaps that are referenced from other namespaces by "+strings.Join(sortedUnique(origins), ", "), sortedUnique(names)...)
	}
}

// allowsCrossNamespace returns the controller's setting allow-cross-namespace-resources, which was on by default before version 1.12.
func (m *migration) allowsCrossNamespace() bool {
	const offSinceMinor = 12
	if value := m.configMapValue("allow-cross-namespace-resources"); value != "" {
		return isTrue(value)
	}
	return m.controller.version != "" && !m.controller.minorVersionAtLeast(offSinceMinor)
}

func sortedUnique(texts []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(texts)))
}

// setStatus turns off headgate's updates of the Ingress status, because ingress-nginx keeps writing the status during the migration.
func (m *migration) setStatus() {
	origin := "ingress-nginx writes the status of the Ingresses; the plan says when to turn this on"
	if !m.controller.flagEnabled("update-status") {
		origin = "--update-status=false"
	}
	m.setKey("status.enabled", origin, "false")
	otherControllersRemain := len(m.input.controllers) != 1 && m.class == nil
	if otherControllersRemain {
		m.makeLeaseAndAccountUnique()
	}
}

// makeLeaseAndAccountUnique adds a suffix to the names of headgate's Lease and ServiceAccount. The cluster's other controllers may be
// migrated to separate edge hosts later, which must not share these objects.
func (m *migration) makeLeaseAndAccountUnique() {
	suffix := "-" + m.controller.Namespace
	// If another controller is in the same namespace, the namespace alone is not unique.
	sharesNamespace := func(c *controller) bool { return c != m.controller && c.Namespace == m.controller.Namespace }
	if slices.ContainsFunc(m.input.controllers, sharesNamespace) {
		suffix += "." + m.controller.Name
	}
	m.accountName += suffix
	m.setKey("status.leaseName", "the cluster has several controllers, and the edge hosts of each need their own Lease",
		m.file.Status.LeaseName+suffix)
}

// setPublishAddresses chooses the addresses that headgate writes into the Ingress status, unless the user has set them. It does not use the
// address of the controller's Service. That address disappears with ingress-nginx, unless the user makes it a virtual IP (VIP) of headgate.
func (m *migration) setPublishAddresses() {
	if len(m.file.Publish.Addresses) > 0 {
		return
	}
	if fixed := m.controller.flag("publish-status-address"); fixed != "" {
		m.setKey("publish.addresses", "--publish-status-address", settings.SplitList(fixed)...)
	} else if vips := m.vips(); len(vips) > 0 {
		m.setKey("publish.addresses", "the VIPs, in place of the addresses of ingress-nginx", vips...)
	}
}

func (m *migration) vips() []string {
	var all []string
	if m.class != nil {
		for _, address := range m.class.Addresses {
			all = append(all, address.String())
		}
		return all
	}
	for _, text := range m.file.VIP.Addresses {
		address, _, _ := strings.Cut(text, "/")
		all = append(all, address)
	}
	return all
}

// askForKey adds a finding that the user resolves by giving a configuration key with --set.
func (m *migration) askForKey(key string, level report.Level, subject, message string) {
	m.report.Findings = append(m.report.Findings, Finding{Level: level, Subject: subject, Message: message, Setting: key})
}

func (m *migration) applyOverrides() error {
	for _, pair := range m.Overrides {
		key, _, _ := strings.Cut(pair, "=")
		m.report.Findings = slices.DeleteFunc(m.report.Findings, func(f Finding) bool { return key != "" && f.Setting == key })
	}
	return m.file.Override(m.Overrides)
}

func (m *migration) renderConfig() ([]byte, error) {
	source := m.controller.String()
	if n := len(m.report.Controllers); n > 0 {
		source = fmt.Sprintf("%d controllers", n)
	}
	text, err := m.file.Text("'headgate migrate ingress-nginx' for " + source)
	if m.file.AccessLog.Path == "" {
		text = append(text,
			"\n# Unlike ingress-nginx, headgate logs no requests by default:\n# accessLog: {path: /var/log/headgate/access.log}\n"...)
	}
	return text, err
}
