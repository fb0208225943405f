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

// nginx stores the listeners of Gateways as JSON objects under the following keys. A constant that ends in a slash is a prefix, as in
// "setting/port/192.0.2.1:443".
//
// Each kind of object references only the kinds above it. The keys also sort in this order, and the daemon pushes objects sorted by key. So
// nginx never gets a reference to an object that it does not have yet.
const (
	ClientCAKeyPrefix = "setting/listener-ca/" // the CAs that verify the client certificates of a listener
	ListenerKeyPrefix = "setting/listener/"    // one listener; see encodeListener
	PortKeyPrefix     = "setting/port/"        // the listeners on one address and port; see encodePort
	PortIndexKey      = "setting/ports"        // the index of all addresses and ports
)

// The field names in these objects. encodeListener and encodePort explain what they mean.
const (
	fieldPEM               = "pem"
	fieldClosed            = "closed"
	fieldStream            = "stream"
	fieldCertificates      = "certificates"
	fieldNames             = "names"
	fieldWaiting           = "waiting"
	fieldAuthorities       = "authorities"
	fieldTLS               = "tls"
	fieldShared            = "shared"
	fieldListeners         = "listeners"
	fieldReservedHostnames = "kept"
	fieldAddresses         = "addresses"
	fieldPorts             = "ports"
)

// gatewaySection caches the encoded objects of model.Gateways and model.Classes, sorted by key.
type gatewaySection struct {
	gateways *model.Gateways
	classes  model.Classes
	objects  []*Object
}

// encode rebuilds the cached objects if the Gateways or the Ingress classes have changed. The model is immutable, so changed Gateways
// always come as a new *model.Gateways, and comparing the pointer is enough. g may be nil.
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
	// add appends an object with the given key. writeMembers writes the members of its JSON, such as "pem":"…".
	add := func(objectKey string, writeMembers func(*jsonWriter)) {
		var j jsonWriter
		j.object(func() { writeMembers(&j) })
		s.objects = append(s.objects, newObject(objectKey, j.buf))
	}
	isStreamListener := map[model.ListenerID]bool{}
	addedClientCAs := map[string]bool{}
	for _, l := range g.Listeners {
		isStreamListener[l.ID] = l.Stream
		add(ListenerKeyPrefix+string(l.ID), func(j *jsonWriter) { encodeListener(j, l) })
		// Listeners with the same CAs for client certificates share one object.
		if clientCAs := l.Clients; clientCAs != nil && !addedClientCAs[clientCAs.ID] {
			addedClientCAs[clientCAs.ID] = true
			add(ClientCAKeyPrefix+clientCAs.ID, func(j *jsonWriter) { j.field(fieldPEM).text(clientCAs.PEM) })
		}
	}
	for _, p := range g.Ports {
		add(PortKeyPrefix+p.Address.String(), func(j *jsonWriter) { encodePort(j, p, isStreamListener) })
	}
	add(PortIndexKey, func(j *jsonWriter) {
		j.field(fieldAddresses).array(len(g.Addresses), func(i int) { j.text(g.Addresses[i].String()) })
		j.field(fieldPorts).array(len(g.Ports), func(i int) { j.text(g.Ports[i].Address.String()) })
		encodeClasses(j, classes) // the Ingress classes that have addresses of their own
	})
	slices.SortFunc(s.objects, func(a, b *Object) int { return strings.Compare(a.Key, b.Key) })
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
			// The flag Only makes the certificate exclusive: its names get no other certificate, and no other name gets this one.
			if c.Only {
				j.trueField(fieldExclusive)
			}
		})
	})
	// Waiting lists the hostnames that do not have their first ACME certificate yet.
	if len(l.Waiting) > 0 {
		j.field(fieldWaiting).array(len(l.Waiting), func(i int) { j.text(string(l.Waiting[i])) })
	}
	if clientCAs := l.Clients; clientCAs != nil {
		j.field(fieldAuthorities).text(clientCAs.ID)
		j.field(fieldOptional).bool(clientCAs.Optional)
	}
}

func encodePort(j *jsonWriter, p *model.Port, isStreamListener map[model.ListenerID]bool) {
	j.field(fieldTLS).bool(p.Scheme == model.HTTPS)
	j.field(fieldShared).bool(p.Shared) // Ingresses are served on this port too
	hasStreamListener := false          // whether any listener of the port hands its connections to the stream process
	// p.Listeners maps each hostname to the ID of the listener that serves it.
	j.field(fieldListeners).object(func() {
		for _, name := range slices.Sorted(maps.Keys(p.Listeners)) {
			j.field(string(name)).text(string(p.Listeners[name]))
			hasStreamListener = hasStreamListener || isStreamListener[p.Listeners[name]]
		}
	})
	j.field(fieldStream).bool(hasStreamListener)
	// p.Kept reserves some hostnames for the listener whose route had them first. For example, an HTTPRoute keeps shop.example.com when an
	// Ingress for that name is created later.
	if len(p.Kept) > 0 {
		j.field(fieldReservedHostnames).object(func() {
			for _, name := range slices.Sorted(maps.Keys(p.Kept)) {
				j.field(string(name)).text(string(p.Kept[name]))
			}
		})
	}
}

// describeGateways turns one of the objects above into human-readable settings. It returns nil for the key of any other object.
// f is the object's JSON, from which read[T] decodes one field.
func describeGateways(objectKey string, f fields) []Part {
	var settings filter.Settings
	switch {
	case strings.HasPrefix(objectKey, ClientCAKeyPrefix):
		certificates := strings.Count(read[string](f, fieldPEM), "-----BEGIN")
		// Add takes a name, a value and the default value.
		settings = settings.Add("certificates in caCertificateRefs", filter.Number(certificates, ""), "") // 0 is formatted as ""
	case strings.HasPrefix(objectKey, ListenerKeyPrefix):
		settings = describeListener(f)
	case strings.HasPrefix(objectKey, PortKeyPrefix):
		settings = describeGatewayPort(f)
	case objectKey == PortIndexKey:
		settings = settings.Add("addresses", strings.Join(read[[]string](f, fieldAddresses), ", "), "").
			AddComputed("ports", strings.Join(read[[]string](f, fieldPorts), ", "))
		settings = describeClasses(settings, f)
	default:
		return nil
	}
	return []Part{{Settings: settings}}
}

// describeGatewayPort describes the JSON that encodePort writes. AddComputed adds a value that users do not set.
func describeGatewayPort(f fields) filter.Settings {
	settings := filter.Settings{}.
		Add("TLS", filter.OnOff(read[bool](f, fieldTLS)), "off").
		Add("shared with Ingresses", filter.OnOff(read[bool](f, fieldShared)), "off").
		AddComputed("listeners of protocol TLS", filter.OnOff(read[bool](f, fieldStream)))
	listeners := read[map[model.HostName]string](f, fieldListeners)
	for _, name := range slices.Sorted(maps.Keys(listeners)) {
		settings = settings.Add("listener for "+name.String(), listeners[name], "")
	}
	reserved := read[map[model.HostName]string](f, fieldReservedHostnames)
	for _, name := range slices.Sorted(maps.Keys(reserved)) {
		settings = settings.Add("listener that keeps "+name.String(), reserved[name], "")
	}
	return settings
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
		AddComputed("certificates are for", strings.Join(namesAndAlgorithms, ", ")).
		Add("waits for ACME", strings.Join(read[[]string](f, fieldWaiting), ", "), "").
		Add("caCertificateRefs", read[string](f, fieldAuthorities), "").
		Add("AllowInsecureFallback", filter.OnOff(read[bool](f, fieldOptional)), "off")
}
