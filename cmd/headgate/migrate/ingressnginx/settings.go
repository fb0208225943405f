package ingressnginx

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"headgate/gateway/redact"
	"headgate/sync/config"
)

// Setting is a key of the written headgate.yaml. Value hides what may be a secret.
type Setting struct {
	Key    string `json:"key"`
	Value  string `json:"value"`
	Origin string `json:"origin"`

	texts []string
}

// configure decides on the keys of headgate.yaml.
func (m *migration) configure() error {
	m.derive("kubeconfig", "where 'headgate init' puts the credentials of the edge host", "/etc/headgate/kubeconfig")
	m.setNamespaces()
	m.setClasses()
	for _, pair := range [][2]string{
		{"annotations-prefix", "annotationsPrefix"},
		{"configmap", "compat.ingressNginx.configMap"},
		{"tcp-services-configmap", "compat.ingressNginx.tcpServices"},
		{"udp-services-configmap", "compat.ingressNginx.udpServices"},
		{"default-ssl-certificate", "defaultCertificate"},
		{"default-backend-service", "errorBackend"},
	} {
		if value := m.old.flags[pair[0]]; value != "" {
			m.derive(pair[1], "--"+pair[0], value)
		}
	}
	m.derive("compat.ingressNginx.sameEndpoints", "session cookies and upstream-hash-by pick the pods that ingress-nginx picks, so both can serve side by side", "true")
	m.setByConfigMap()
	m.setSharedConfigMaps()
	m.setListeners()
	m.setSourceRanges()
	m.setStatus()
	if err := m.override(); err != nil {
		return err
	}
	m.setPublished()
	for i, s := range m.settings {
		m.settings[i].Value = fmt.Sprint(m.file.Shown(s.Key, redact.Blank))
		m.file.Written = append(m.file.Written, s.Key)
	}
	m.report.Settings = m.settings
	return nil
}

// derive writes a key. If headgate would refuse the value, it reports that instead, without the value.
func (m *migration) derive(key, origin string, texts ...string) bool {
	trial := m.file
	if err := trial.Set(key, texts...); err != nil || trial.Check() != nil {
		why := "its value is not valid for headgate"
		if strings.Contains(strings.Join(texts, ""), "$(") {
			why = "its value has a variable that the manifest does not determine"
		}
		m.say(NotServed, origin, fmt.Sprintf("%s, so headgate.yaml lacks %s; give --set %[2]s=VALUE", why, key))
		return false
	}
	m.file = trial
	m.note(Setting{Key: key, Origin: origin, texts: texts})
	return true
}

func (m *migration) note(s Setting) {
	if at := slices.IndexFunc(m.settings, func(other Setting) bool { return other.Key == s.Key }); at >= 0 {
		m.settings[at] = s
	} else {
		m.settings = append(m.settings, s)
	}
}

// setByConfigMap writes the keys for which the ConfigMap alone would give the wrong result.
func (m *migration) setByConfigMap() {
	const snippetsOffSince = 9
	if m.knowsSettings() && m.setting("allow-snippet-annotations") == "" && m.old.atLeast(snippetsOffSince) {
		m.derive("snippets", "ingress-nginx "+m.old.version+" runs no snippets of Ingresses without allow-snippet-annotations", string(config.IgnoreSnippets))
	}
	if workers := m.setting("worker-processes"); workers != "" && workers != "auto" {
		m.derive("proxy.workerProcesses", "one worker per core; worker-processes of the ConfigMap was chosen for a pod", "0")
	}
}

// setSharedConfigMaps lists the ConfigMaps that ingress-nginx reads across namespaces.
func (m *migration) setSharedConfigMaps() {
	var names, origins []string
	for _, key := range []string{"add-headers", "proxy-set-headers"} {
		if name, ok := config.ParseKey(m.setting(key)); ok && len(m.file.Namespaces) > 0 && !slices.Contains(m.file.Namespaces, name.Namespace) {
			names, origins = append(names, name.String()), append(origins, key+" of the ConfigMap")
		}
	}
	for _, ing := range m.all.Ingresses {
		for _, r := range m.references(ing) {
			allowed := r.annotation == "custom-headers" || m.crossesNamespaces()
			if r.Kind == "ConfigMap" && r.Namespace != ing.Namespace && allowed && m.served(ing) {
				names, origins = append(names, r.Key.String()), append(origins, "annotation "+r.annotation)
			}
		}
	}
	if len(names) > 0 {
		m.derive("sharedConfigMaps", "named from other namespaces by "+strings.Join(unique(origins), ", "), unique(names)...)
	}
}

// crossesNamespaces follows allow-cross-namespace-resources, which was on by default before version 1.12.
func (m *migration) crossesNamespaces() bool {
	const offSince = 12
	if value := m.setting("allow-cross-namespace-resources"); value != "" {
		return isTrue(value)
	}
	return m.old.version != "" && !m.old.atLeast(offSince)
}

func unique(texts []string) []string { return slices.Compact(slices.Sorted(slices.Values(texts))) }

// setStatus gives the edge hosts of each controller a Lease and a ServiceAccount of their own.
func (m *migration) setStatus() {
	origin := "ingress-nginx writes the status of the Ingresses; the plan says when to turn this on"
	if !m.old.on("update-status") {
		origin = "--update-status=false"
	}
	m.derive("status.enabled", origin, "false")
	if len(m.in.controllers) == 1 {
		return
	}
	suffix := "-" + m.old.Namespace
	if slices.ContainsFunc(m.in.controllers, func(c *controller) bool { return c != m.old && c.Namespace == m.old.Namespace }) {
		suffix += "." + m.old.Name
	}
	m.name += suffix
	m.derive("status.leaseName", "the cluster has several controllers, and the edge hosts of each need their own Lease", m.file.Status.LeaseName+suffix)
}

// setPublished does not take the address of the Service, which ends with ingress-nginx unless it becomes a VIP.
func (m *migration) setPublished() {
	if len(m.file.Publish.Addresses) > 0 {
		return
	}
	if fixed := m.old.flag("publish-status-address"); fixed != "" {
		m.derive("publish.addresses", "--publish-status-address", splitList(fixed)...)
	} else if vips := m.vips(); len(vips) > 0 {
		m.derive("publish.addresses", "the VIPs, in place of the addresses of ingress-nginx", vips...)
	}
}

func (m *migration) vips() []string {
	var all []string
	for _, text := range m.file.VIP.Addresses {
		address, _, _ := strings.Cut(text, "/")
		all = append(all, address)
	}
	return all
}

func splitList(text string) []string {
	var entries []string
	for entry := range strings.SplitSeq(text, ",") {
		if entry = strings.TrimSpace(entry); entry != "" {
			entries = append(entries, entry)
		}
	}
	return entries
}

// override applies Options.Set. The keys are checked together, because some need each other.
func (m *migration) override() error {
	keys := config.Keys()
	for _, pair := range m.Set {
		key, value, found := strings.Cut(pair, "=")
		at := slices.IndexFunc(keys, func(k config.Key) bool { return k.Name == key })
		switch {
		case !found:
			return fmt.Errorf("--set %s: write key=value, such as --set vip.interface=eth0", key)
		case at < 0:
			return fmt.Errorf("--set %s: unknown key; 'headgate help keys' lists them", key)
		case strings.Contains(keys[at].Values, "{"):
			return fmt.Errorf("--set %s: its entries have fields; write it into headgate.yaml afterwards", key)
		}
		texts := []string{value}
		if reflect.TypeOf(m.file.Value(key)).Kind() == reflect.Slice {
			texts = splitList(value)
		}
		if err := m.file.Set(key, texts...); err != nil {
			return fmt.Errorf("--set %s: %w", key, err)
		}
		m.note(Setting{Key: key, Origin: "--set", texts: texts})
		m.report.Findings = slices.DeleteFunc(m.report.Findings, func(f Finding) bool { return strings.Contains(f.Message, "give --set "+key+"=") })
	}
	if len(m.file.Manifests) > 0 || m.file.Standalone {
		m.settings = slices.DeleteFunc(m.settings, func(s Setting) bool { return s.Key == "kubeconfig" || s.Key == "namespaces" })
		m.file.Kubeconfig, m.file.Namespaces = "", nil
	}
	if err := m.file.Check(); err != nil {
		return fmt.Errorf("--set:\n%w", err)
	}
	return nil
}

// configText writes headgate.yaml, with the origin of each key above it.
func (m *migration) configText() ([]byte, error) {
	root := &yaml.Node{Kind: yaml.MappingNode}
	for _, s := range m.settings {
		parent, path := root, strings.Split(s.Key, ".")
		for _, name := range path[:len(path)-1] {
			parent = section(parent, name)
		}
		key := &yaml.Node{Kind: yaml.ScalarNode, Value: path[len(path)-1], HeadComment: s.Origin}
		parent.Content = append(parent.Content, key, valueNode(reflect.TypeOf(m.file.Value(s.Key)), s.texts))
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, "# Written by 'headgate migrate ingress-nginx' for %s.\n# The comment above each key is its origin.\n\n", m.old)
	encoder := yaml.NewEncoder(&b)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(root), encoder.Close()); err != nil {
		return nil, fmt.Errorf("write headgate.yaml: %w", err)
	}
	if len(m.file.VIP.Addresses)+len(m.file.Publish.Addresses)+len(m.file.Gossip.Peers) == 0 {
		b.WriteString(`
# Only you know the edge hosts and the address that they share:
# gossip: {members: [192.0.2.11, 192.0.2.12]}
# vip: {interface: eth0, addresses: [192.0.2.10]}
# publish: {addresses: [192.0.2.10]}
`)
	}
	if m.file.AccessLog.Path == "" {
		b.WriteString("\n# Unlike ingress-nginx, headgate logs no requests by default:\n# accessLog: {path: /var/log/headgate/access.log}\n")
	}
	return b.Bytes(), nil
}

func section(parent *yaml.Node, name string) *yaml.Node {
	for i := 0; i < len(parent.Content); i += 2 {
		if parent.Content[i].Value == name {
			return parent.Content[i+1]
		}
	}
	inner := &yaml.Node{Kind: yaml.MappingNode}
	parent.Content = append(parent.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: name}, inner)
	return inner
}

func valueNode(of reflect.Type, texts []string) *yaml.Node {
	const mostOnOneLine = 4
	switch of.Kind() {
	case reflect.Slice:
		list := &yaml.Node{Kind: yaml.SequenceNode}
		if len(texts) <= mostOnOneLine {
			list.Style = yaml.FlowStyle
		}
		for _, text := range texts {
			list.Content = append(list.Content, valueNode(of.Elem(), []string{text}))
		}
		return list
	case reflect.Bool, reflect.Int:
		return &yaml.Node{Kind: yaml.ScalarNode, Value: texts[0]}
	default:
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: texts[0]}
	}
}
