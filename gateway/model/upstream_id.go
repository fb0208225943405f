package model

import "strings"

// UpstreamID names an upstream as "namespace/service/port", optionally followed by "#" and a variant. The variant is a hash if the
// upstream has non-default settings, the transport for a TCP or UDP service, such as "udp6", or starts with URLVariant.
// IDs are stored and pushed, so the format must not change.
type UpstreamID string

// URLVariant marks an upstream that comes from a URL. The URL's hostname takes the place of the Service's name.
const URLVariant = "url"

func (id UpstreamID) Compare(o UpstreamID) int { return strings.Compare(string(id), string(o)) }

// Plain returns the ID without its variant. All upstreams of one Service port have the same plain ID.
func (id UpstreamID) Plain() UpstreamID {
	plain, _, _ := strings.Cut(string(id), "#")
	return UpstreamID(plain)
}

func (id UpstreamID) Variant() string {
	_, variant, _ := strings.Cut(string(id), "#")
	return variant
}

func (id UpstreamID) parts() (namespace, service, port string) {
	namespace, rest, _ := strings.Cut(string(id.Plain()), "/")
	service, port, _ = strings.Cut(rest, "/")
	return namespace, service, port
}

func (id UpstreamID) Namespace() string {
	namespace, _, _ := id.parts()
	return namespace
}

func (id UpstreamID) ServiceName() string {
	_, service, _ := id.parts()
	return service
}

// Service returns "namespace/service".
func (id UpstreamID) Service() string { return id.Namespace() + "/" + id.ServiceName() }

// Port returns the Service's port number, in decimal.
func (id UpstreamID) Port() string {
	_, _, port := id.parts()
	return port
}

func (id UpstreamID) IsUDP() bool { return IsUDPVariant(id.Variant()) }

func (id UpstreamID) IsStream() bool { return IsStreamVariant(id.Variant()) }

// IsUDPVariant reports whether an upstream with this variant forwards UDP.
func IsUDPVariant(variant string) bool { return strings.HasPrefix(variant, string(UDP)) }

// IsStreamVariant reports whether an upstream with this variant forwards TCP or UDP, instead of HTTP.
func IsStreamVariant(variant string) bool {
	return IsUDPVariant(variant) || strings.HasPrefix(variant, string(TCP))
}

func (id UpstreamID) IsURL() bool { return strings.HasPrefix(id.Variant(), URLVariant) }

// BelongsTo reports whether name is the upstream's namespace, its Service, its plain ID or its whole ID.
func (id UpstreamID) BelongsTo(name string) bool {
	return name == string(id) || name == string(id.Plain()) || name == id.Service() || name == id.Namespace()
}
