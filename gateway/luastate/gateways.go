package luastate

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// The keys ("pointers") and key prefixes under which nginx stores the listeners of Gateways, with the shape of their JSON.
// The daemon pushes them in this order, so each object references only objects that nginx already has.
const (
	AuthoritiesPointer = "setting/listener-ca/" // {"pem"}
	// ListenerPointer names {"closed", "stream", "certificates": [{"certificate", "algorithm", "names", "only"}], "waiting": [name],
	// "authorities", "optional"}.
	ListenerPointer = "setting/listener/"
	PortPointer     = "setting/port/" // {"tls", "shared", "stream", "listeners": {hostname: ID}, "kept": {hostname: ID}}
	PortsPointer    = "setting/ports" // {"addresses": [IPs that only Gateways use], "ports": ["address:port"], "classes"}
)

const (
	fieldPEM          = "pem"
	fieldClosed       = "closed"
	fieldStream       = "stream"
	fieldCertificates = "certificates"
	fieldNames        = "names"
	fieldWaiting      = "waiting"
	fieldAuthorities  = "authorities"
	fieldTLS          = "tls"
	fieldShared       = "shared"
	fieldListeners    = "listeners"
	fieldKept         = "kept"
	fieldAddresses    = "addresses"
	fieldPorts        = "ports"
)

// gatewaySection caches the encoded objects of model.Gateways and model.Classes, sorted by key.
type gatewaySection struct {
	gateways *model.Gateways
	classes  model.Classes
	objects  []*Object
}

// encode rebuilds the cached objects if the Gateways or the Ingress classes have changed. Models are immutable, so comparing g by
// pointer is enough.
func (s *gatewaySection) encode(g *model.Gateways, classes model.Classes) (changed bool) {
	if g == s.gateways && reflect.DeepEqual(classes, s.classes) {
		return false
	}
	s.gateways = g
	s.classes = classes
	s.objects = nil
	if g == nil && len(classes) == 0 {
		return true
	}
	g = cmp.Or(g, &model.Gateways{})
	// add appends a JSON object whose members the callback writes. For example, j.field("a").text("b") writes "a":"b", and
	// array(n, write) calls write for each of n elements.
	add := func(pointer string, fields func(*jsonWriter)) {
		var j jsonWriter
		j.object(func() { fields(&j) })
		s.objects = append(s.objects, newObject(pointer, j.buf))
	}
	isStreamListener := map[model.ListenerID]bool{}
	addedAuthorities := map[string]bool{}
	for _, l := range g.Listeners {
		isStreamListener[l.ID] = l.Stream
		add(ListenerPointer+string(l.ID), func(j *jsonWriter) { encodeListener(j, l) })
		// Clients holds the CAs for mutual TLS. Listeners with the same CAs share one object.
		if c := l.Clients; c != nil && !addedAuthorities[c.ID] {
			addedAuthorities[c.ID] = true
			add(AuthoritiesPointer+c.ID, func(j *jsonWriter) { j.field(fieldPEM).text(c.PEM) })
		}
	}
	for _, p := range g.Ports {
		add(PortPointer+p.Address.String(), func(j *jsonWriter) { encodePort(j, p, isStreamListener) })
	}
	add(PortsPointer, func(j *jsonWriter) {
		j.field(fieldAddresses).array(len(g.Addresses), func(i int) { j.text(g.Addresses[i].String()) })
		j.field(fieldPorts).array(len(g.Ports), func(i int) { j.text(g.Ports[i].Address.String()) })
		encodeClasses(j, classes)
	})
	slices.SortFunc(s.objects, func(a, b *Object) int { return strings.Compare(a.Pointer, b.Pointer) })
	return true
}

func encodeListener(j *jsonWriter, l *model.PortListener) {
	j.field(fieldClosed).bool(l.Closed) // serves nothing, but still reserves its hostname
	j.field(fieldStream).bool(l.Stream) // protocol TLS: connections are handed to the headgate-stream process
	j.field(fieldCertificates).array(len(l.Certificates), func(i int) {
		c := l.Certificates[i]
		j.object(func() {
			j.field(fieldCertificate).text(string(c.ID))
			j.field(fieldAlgorithm).text(c.Key) // the type of the key, such as RSA, and not the key itself
			j.field(fieldNames).array(len(c.Names), func(k int) { j.text(string(c.Names[k])) })
			// Only means that these names get no other certificate, and that other names never get this one.
			if c.Only {
				j.trueField(fieldOnly)
			}
		})
	})
	// Waiting lists the hostnames that do not have their first ACME certificate yet.
	if len(l.Waiting) > 0 {
		j.field(fieldWaiting).array(len(l.Waiting), func(i int) { j.text(string(l.Waiting[i])) })
	}
	if c := l.Clients; c != nil {
		j.field(fieldAuthorities).text(c.ID)
		j.field(fieldOptional).bool(c.Optional)
	}
}

func encodePort(j *jsonWriter, p *model.Port, isStreamListener map[model.ListenerID]bool) {
	j.field(fieldTLS).bool(p.Scheme == model.HTTPS)
	j.field(fieldShared).bool(p.Shared) // Ingresses are served on this port too
	hasStreamListener := false
	j.field(fieldListeners).object(func() {
		for _, name := range slices.Sorted(maps.Keys(p.Listeners)) {
			j.field(string(name)).text(string(p.Listeners[name]))
			hasStreamListener = hasStreamListener || isStreamListener[p.Listeners[name]]
		}
	})
	j.field(fieldStream).bool(hasStreamListener)
	// These hostnames of routes are pinned to their listener. An Ingress or another listener can take one only with a more specific hostname.
	if len(p.Kept) > 0 {
		j.field(fieldKept).object(func() {
			for _, name := range slices.Sorted(maps.Keys(p.Kept)) {
				j.field(string(name)).text(string(p.Kept[name]))
			}
		})
	}
}

// describeGateways turns one of the objects above into human-readable settings. It returns nil for any other key.
// f is the object's decoded JSON, from which read[T] takes one field.
// Settings.Add takes a name, a value and a default value. Derived adds a value that headgate computes and users do not set.
func describeGateways(pointer string, f fields) []Part {
	var settings filter.Settings
	switch {
	case strings.HasPrefix(pointer, AuthoritiesPointer):
		certificates := strings.Count(read[string](f, fieldPEM), "-----BEGIN")
		settings = settings.Add("certificates in caCertificateRefs", filter.Number(certificates, ""), "") // 0 is formatted as ""
	case strings.HasPrefix(pointer, ListenerPointer):
		settings = describeListener(f)
	case strings.HasPrefix(pointer, PortPointer):
		settings = settings.
			Add("TLS", filter.OnOff(read[bool](f, fieldTLS)), "off").
			Add("shared with Ingresses", filter.OnOff(read[bool](f, fieldShared)), "off").
			Derived("listeners of protocol TLS", filter.OnOff(read[bool](f, fieldStream)))
		listeners := read[map[model.HostName]string](f, fieldListeners)
		for _, name := range slices.Sorted(maps.Keys(listeners)) {
			settings = settings.Add("listener for "+name.String(), listeners[name], "")
		}
		pinned := read[map[model.HostName]string](f, fieldKept)
		for _, name := range slices.Sorted(maps.Keys(pinned)) {
			settings = settings.Add("listener that keeps "+name.String(), pinned[name], "")
		}
	case pointer == PortsPointer:
		settings = settings.Add("addresses", strings.Join(read[[]string](f, fieldAddresses), ", "), "").
			Derived("ports", strings.Join(read[[]string](f, fieldPorts), ", "))
		settings = describeClasses(settings, f)
	default:
		return nil
	}
	return []Part{{Settings: settings}}
}

func describeListener(f fields) filter.Settings {
	var secrets, namesAndAlgorithms []string
	for _, c := range read[[]fields](f, fieldCertificates) {
		secrets = append(secrets, read[string](c, fieldCertificate))
		words := append(read[[]string](c, fieldNames), read[string](c, fieldAlgorithm))
		namesAndAlgorithms = append(namesAndAlgorithms, strings.Join(words, " "))
	}
	return filter.Settings{}.Add("closed", filter.OnOff(read[bool](f, fieldClosed)), "off").
		Add("protocol TLS", filter.OnOff(read[bool](f, fieldStream)), "off").
		Add("certificateRefs", strings.Join(secrets, ", "), "").
		Derived("certificates are for", strings.Join(namesAndAlgorithms, ", ")).
		Add("waits for ACME", strings.Join(read[[]string](f, fieldWaiting), ", "), "").
		Add("caCertificateRefs", read[string](f, fieldAuthorities), "").
		Add("AllowInsecureFallback", filter.OnOff(read[bool](f, fieldOptional)), "off")
}
