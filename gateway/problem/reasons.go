package problem

// Reason says what is wrong with an object. It is the Reason of the Event that its author gets.
type Reason string

// The reasons. If the object is served anyway, Problem.Warning is set.
const (
	// UnreadableInput: an input is not an object at all, such as a broken YAML file.
	UnreadableInput Reason = "UnreadableInput"
	// DoubtfulInput: an input could be read, but should be changed, such as one with an old API version.
	DoubtfulInput Reason = "DoubtfulInput"
	// ClassNotFound: spec.ingressClassName names our class, and no such IngressClass exists.
	ClassNotFound Reason = "ClassNotFound"
	// NoMatchingParent: a route names no listener that exists. Objects of Gateway API have the reasons of their conditions.
	NoMatchingParent Reason = "NoMatchingParent"
	// ClassMissing: an Ingress names no class, and is served only because it was before.
	ClassMissing Reason = "ClassMissing"
	// InvalidAnnotation: the value of an annotation cannot be read.
	InvalidAnnotation Reason = "InvalidAnnotation"
	// UnknownAnnotation: an annotation under headgate's prefix is unknown.
	UnknownAnnotation Reason = "UnknownAnnotation"
	// UnusedAnnotation: an annotation has no effect in combination with the others, or with this Service.
	UnusedAnnotation Reason = "UnusedAnnotation"
	// Unsupported: an object asks for something that headgate does not serve, such as Lua in a snippet.
	Unsupported Reason = "Unsupported"
	// ForeignAccessControl: access control that headgate does not enforce, such as a policy of another product, closes paths.
	ForeignAccessControl Reason = "ForeignAccessControl"
	// MappingNotConfirmed: an object of another product that a policy replaces has changed since its fingerprint was written into the
	// configuration, or cannot be read. The same applies to the original of a copy, and to access rules that were added after a migration.
	MappingNotConfirmed Reason = "MappingNotConfirmed"
	// InvalidPolicy: a field of an EdgePolicy is unknown or has a wrong value.
	InvalidPolicy Reason = "InvalidPolicy"
	// PolicyNotFound: an object names an EdgePolicy that does not exist, or cannot be read.
	PolicyNotFound Reason = "PolicyNotFound"
	// PolicyNotShared: an object names an EdgePolicy of another namespace whose shareWith does not list its own.
	PolicyNotShared Reason = "PolicyNotShared"
	// PolicyNotReady: an object names an EdgePolicy that has a problem of its own.
	PolicyNotReady Reason = "PolicyNotReady"
	// PathNotDelegated: an object asks for paths or a host that an EdgePolicy does not delegate to its namespace.
	PathNotDelegated Reason = "PathNotDelegated"
	// InvalidSecret: a Secret that an EdgePolicy names lacks an entry, or has a wrong one.
	InvalidSecret Reason = "InvalidSecret"
	// ProviderUnavailable: the identity provider of an EdgePolicy does not answer, or its answer cannot be used.
	ProviderUnavailable Reason = "ProviderUnavailable"
	// PluginNotFound: an EdgePolicy names a plugin that is not installed on this host.
	PluginNotFound Reason = "PluginNotFound"
	// InvalidPlugin: the file of a plugin cannot be used.
	InvalidPlugin Reason = "InvalidPlugin"
	// InvalidHost: a host is not a DNS name or a one-label wildcard.
	InvalidHost Reason = "InvalidHost"
	// InvalidPath: a path does not begin with "/", is too long or holds control bytes.
	InvalidPath Reason = "InvalidPath"
	// InvalidRegex: the proxy's PCRE does not accept the path as a regular expression.
	InvalidRegex Reason = "InvalidRegex"
	// InvalidBackend: a backend names neither a service nor a port that could exist.
	InvalidBackend Reason = "InvalidBackend"
	// InvalidConfigMap: a ConfigMap that an object names is missing, cannot be read, or has a wrong entry.
	InvalidConfigMap Reason = "InvalidConfigMap"
	// UnusedSetting: a key of the ConfigMap of ingress-nginx has no effect.
	UnusedSetting Reason = "UnusedSetting"
	// OverriddenSetting: headgate.yaml has another value for a key of that ConfigMap, and wins.
	OverriddenSetting Reason = "OverriddenSetting"
	// SharedSetting: the ConfigMap of one Ingress class asks for its own value of a setting that all classes share.
	SharedSetting Reason = "SharedSetting"
	// NoRules: an Ingress has neither rules nor a default backend.
	NoRules Reason = "NoRules"
	// HostConflict: an older object has already made this setting for the host.
	HostConflict Reason = "HostConflict"
	// PathConflict: an older object holds the same path of a host.
	PathConflict Reason = "PathConflict"
	// ClosedForProtection: requests fail, because the access control that applies to them cannot be served.
	ClosedForProtection Reason = "ClosedForProtection"
	// ProtectionNotInForce: another object gets the requests that this one protects, or the reverse, and they are served.
	ProtectionNotInForce Reason = "ProtectionNotInForce"
	// StreamNotServed: the stream process of this host does not run, or cannot listen on the port.
	StreamNotServed Reason = "StreamNotServed"
	// CanaryUnmatched: no object in the namespace of a canary serves its path.
	CanaryUnmatched Reason = "CanaryUnmatched"
	// PackageMissing: an object asks for a feature whose package is not installed on this host.
	PackageMissing Reason = "PackageMissing"
	// GeoIPUnavailable: an EdgePolicy names countries, and this host has no GeoIP database.
	GeoIPUnavailable Reason = "GeoIPUnavailable"
	// BackendNotFound: a backend's service does not exist.
	BackendNotFound Reason = "BackendNotFound"
	// PortNotFound: a backend's service has no such TCP port.
	PortNotFound Reason = "PortNotFound"
	// RefNotPermitted: a reference into another namespace lacks a ReferenceGrant. Gateway API uses the same word.
	RefNotPermitted Reason = "RefNotPermitted"
	// InvalidExternalName: spec.externalName of a service is not a DNS name.
	InvalidExternalName Reason = "InvalidExternalName"
	// UnresolvedExternalName: spec.externalName of a service does not resolve.
	UnresolvedExternalName Reason = "UnresolvedExternalName"
	// AllPeersDown: the health check of an upstream fails for all of its endpoints; they are used anyway.
	AllPeersDown Reason = "AllPeersDown"
	// AddressRefused: an upstream address is on the deny-list.
	AddressRefused Reason = "AddressRefused"
	// PodsUnreachable: pods of a Service answer neither directly nor through a NodePort.
	PodsUnreachable Reason = "PodsUnreachable"
	// PodsBlocked: a NetworkPolicy or a firewall keeps the edge from the pods of a Service.
	PodsBlocked Reason = "PodsBlocked"
	// PodsSilent: the pods of a Service do not answer, because they are either blocked or full.
	PodsSilent Reason = "PodsSilent"
	// NoNodePort: a Service should be reached through a NodePort, and cannot be.
	NoNodePort Reason = "NoNodePort"
	// NodeUnreachable: a node that is Ready does not answer on the link.
	NodeUnreachable Reason = "NodeUnreachable"
	// RouteRefused: the address or a pod block of a node is on the deny-list.
	RouteRefused Reason = "RouteRefused"
	// UnusedAddress: an endpoint lists more than one address; the first is used.
	UnusedAddress Reason = "UnusedAddress"
	// SecretNotFound: a TLS Secret does not exist; the default certificate is served.
	SecretNotFound Reason = "SecretNotFound"
	// InvalidUsers is a Secret for basic or digest authentication with entries that cannot be used.
	InvalidUsers Reason = "InvalidUsers"
	// InvalidCertificate: a TLS Secret holds no usable certificate and key.
	InvalidCertificate Reason = "InvalidCertificate"
	// CertificateMismatch: a certificate is not valid for the host; the default certificate is served.
	CertificateMismatch Reason = "CertificateMismatch"
	// CertificateNotIssued: ACME has brought no certificate for a host; it is served as without ACME.
	CertificateNotIssued Reason = "CertificateNotIssued"
	// CertificateNotRenewed: ACME has not renewed a certificate; it is served to its end.
	CertificateNotRenewed Reason = "CertificateNotRenewed"
	// CertificateExpired: a certificate has expired; it is served unless the host has a better one.
	CertificateExpired Reason = "CertificateExpired"
	// CertificateNotYetValid: a certificate is not valid yet; it is served unless the host has a better one.
	CertificateNotYetValid Reason = "CertificateNotYetValid"
	// TLSHostUnused: spec.tls names a host that no rule of the Ingress names, or none for a rule that serves any.
	TLSHostUnused Reason = "TLSHostUnused"
	// TooManySettings: the annotations of a namespace ask nginx for too many different combinations of settings.
	TooManySettings Reason = "TooManySettings"
	// SettingsWait: new settings of a namespace that caused many reloads of nginx wait for the next one.
	SettingsWait Reason = "SettingsWait"
	// TooManyPaths: a host, or the memory of the proxy, has no room for all paths of a namespace.
	TooManyPaths Reason = "TooManyPaths"
	// HealthChecksLate: a namespace needs more health checks at the same time than its share.
	HealthChecksLate Reason = "HealthChecksLate"
	// TooManyEndpoints: a Service exceeds its limit of endpoints; only those within the limit get requests.
	TooManyEndpoints Reason = "TooManyEndpoints"
	// AllocationFailed: a load balancer cannot get the addresses that it asks for.
	AllocationFailed Reason = "AllocationFailed"
	// AddressConflict: an older object has the same address, and the two do not agree to share it.
	AddressConflict Reason = "AddressConflict"
	// AddressOutsidePools: the pool of an address is gone; the address stays in use.
	AddressOutsidePools Reason = "AddressOutsidePools"
	// ForeignStatus: another controller has given the load balancer an address.
	ForeignStatus Reason = "ForeignStatus"
	// StatusConflict: another controller keeps overwriting the address that headgate writes into the status of a Service.
	StatusConflict Reason = "StatusConflict"
	// InvalidPool: an IPAddressPool cannot be used.
	InvalidPool Reason = "InvalidPool"
	// InvalidBGP: a BGPPeer or BGPAdvertisement of MetalLB cannot be used.
	InvalidBGP Reason = "InvalidBGP"
	// InvalidSourceRange: a source range of a load balancer is not a CIDR.
	InvalidSourceRange Reason = "InvalidSourceRange"
	// NoDirectReturn: the pods of a load balancer with externalTrafficPolicy: Local do not see the addresses of clients.
	NoDirectReturn Reason = "NoDirectReturn"
	// NodeLeftOut: a node gets no new connections of a load balancer with direct return, because it fails the probes of that path.
	NodeLeftOut Reason = "NodeLeftOut"
	// PortConflict: an older object, the proxy or the host has the port.
	PortConflict Reason = "PortConflict"
	// TooManyPorts: a namespace has more TCP and UDP ports than it may.
	TooManyPorts Reason = "TooManyPorts"
	// ConfigRejected: nginx refuses the configuration that the routes need.
	ConfigRejected Reason = "ConfigRejected"
)
