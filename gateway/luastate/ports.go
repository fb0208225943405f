package luastate

import (
	"encoding/json"
	"net/netip"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// port mirrors model.Port, which documents the fields.
type port[Table any] struct {
	TLS       bool          `json:"tls" setting:"TLS" default:"off" as:"on"`
	Shared    bool          `json:"shared" setting:"shared with Ingresses" default:"off" as:"on"`
	Listeners Table         `json:"listeners" show:"plain"`
	HasStream bool          `json:"stream" setting:"listeners of protocol TLS,computed" default:"off" as:"on"`
	Kept      listenerTable `json:"kept,omitzero" show:"plain"`
}

type decodedPort port[listenerTable]

func (s *gatewaySection) portObject(p *model.Port) *Object {
	body := &port[json.RawMessage]{TLS: p.Scheme == model.HTTPS, Shared: p.Shared, Kept: p.Kept}
	table := jsonWriter{s.tableBuffer[:0]}
	table.object(func() {
		for name, id := range p.Listeners.All {
			table.field(string(name)).text(string(id))
			body.HasStream = body.HasStream || s.isStreamListener[id]
		}
	})
	body.Listeners, s.tableBuffer = table.buf, table.buf
	text := encodeBody(body)
	return &Object{Key: PortKeyPrefix + p.Address.String(), Hash: Hash(text), Body: text}
}

func (p *decodedPort) Describe() filter.Settings {
	settings := filter.DescribeFields(p)
	for _, name := range sortedKeys(p.Listeners) {
		settings = settings.Add("listener for "+name.String(), string(p.Listeners[name]))
	}
	for _, name := range sortedKeys(p.Kept) {
		settings = settings.Add("listener that keeps "+name.String(), string(p.Kept[name]))
	}
	return settings
}

type listenerTable map[model.HostName]model.ListenerID

func (t listenerTable) AppendJSON(buf []byte) []byte {
	j := jsonWriter{buf}
	j.object(func() {
		for _, name := range sortedKeys(t) {
			j.field(string(name)).text(string(t[name]))
		}
	})
	return j.buf
}

type portIndex struct {
	Addresses []string       `json:"addresses" show:"plain" setting:"addresses"`
	Ports     []string       `json:"ports" show:"plain" setting:"ports,computed"`
	Classes   []ingressClass `json:"classes,omitzero"` // only those with addresses of their own
}

type ingressClass struct {
	Name               model.ClassName     `json:"name"`
	Addresses          []string            `json:"addresses" setting:"addresses"`
	DefaultCertificate model.CertificateID `json:"defaultCertificate,omitzero" setting:"defaultCertificate"`
}

func portIndexObject(g *model.Gateways, classes model.Classes) *Object {
	body := &portIndex{Addresses: formatAddresses(g.Addresses)}
	for _, p := range g.Ports {
		body.Ports = append(body.Ports, p.Address.String())
	}
	for _, c := range classes {
		class := ingressClass{Name: c.Name, Addresses: formatAddresses(c.Addresses), DefaultCertificate: c.DefaultCertificate}
		body.Classes = append(body.Classes, class)
	}
	return newObject(PortIndexKey, encodeBody(body))
}

func formatAddresses(addresses []netip.Addr) []string {
	texts := make([]string, len(addresses))
	for i, a := range addresses {
		texts[i] = a.String()
	}
	return texts
}

func (index *portIndex) Describe() filter.Settings {
	settings := filter.DescribeFields(index)
	for _, class := range index.Classes {
		for _, s := range filter.DescribeFields(class) {
			s.Name += " of class " + string(class.Name)
			settings = append(settings, s)
		}
	}
	return settings
}

// ReadGatewayAddresses returns model.Gateways.Addresses of a saved state, or nil if they cannot be read.
func ReadGatewayAddresses(hashesByKey map[string]string, loadBody func(hash string) ([]byte, error)) (addresses []netip.Addr) {
	hash, exists := hashesByKey[PortIndexKey]
	if !exists {
		return nil
	}
	body, _ := loadBody(hash)
	for _, text := range decode[portIndex](body).Addresses {
		if a, err := netip.ParseAddr(text); err == nil {
			addresses = append(addresses, a)
		}
	}
	return addresses
}
