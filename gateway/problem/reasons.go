package problem

// Reason is a machine-readable name for a problem in a Kubernetes object. It becomes the reason of the Event on that object.
// A reason does not imply a severity: Problem.Warning says whether the object is still served.
type Reason string

// Reasons that concern reading an object, its class and its annotations.
const (
	// UnreadableInput: an input is not an object at all, such as a broken YAML file.
	UnreadableInput Reason = "UnreadableInput"
	// DoubtfulInput: an input could be read, but should be changed, such as one with an old API version.
	DoubtfulInput Reason = "DoubtfulInput"
	// ClassNotFound: spec.ingressClassName names headgate's class, but that IngressClass does not exist.
	ClassNotFound Reason = "ClassNotFound"
	// ClassMissing: an Ingress names no class, and no default IngressClass applies to it. It stays served only because it was served before.
	ClassMissing Reason = "ClassMissing"
	// NoMatchingParent: a route references no existing listener. Gateway API objects use the reason names from that specification.
	NoMatchingParent Reason = "NoMatchingParent"
	// InvalidAnnotation: the value of an annotation cannot be read.
	InvalidAnnotation Reason = "InvalidAnnotation"
	// UnknownAnnotation: an annotation under headgate's prefix is unknown.
	UnknownAnnotation Reason = "UnknownAnnotation"
	// UnusedAnnotation: an annotation has no effect, because of other annotations or of the backend's Service.
	UnusedAnnotation Reason = "UnusedAnnotation"
	// Unsupported: an object asks for something that headgate does not serve, such as Lua in a snippet.
	Unsupported Reason = "Unsupported"
	// PackageMissing: an object asks for a feature whose package is not installed on this edge host.
	PackageMissing Reason = "PackageMissing"
	// InvalidConfigMap: a ConfigMap that an object names is missing, cannot be read, or has a wrong entry.
	InvalidConfigMap Reason = "InvalidConfigMap"
)

// Reasons that concern hosts and paths.
const (
	// NoRules: an Ingress has neither rules nor a default backend.
	NoRules Reason = "NoRules"
	// InvalidHost: a host is not a DNS name or a one-label wildcard.
	InvalidHost Reason = "InvalidHost"
	// LiteralPath: a path looks like a pattern, but is matched as plain text.
	LiteralPath Reason = "LiteralPath"
	// MissingGroup: a rewrite-target uses a capture group that the path does not have.
	MissingGroup Reason = "MissingGroup"
	// InvalidPath: a path does not begin with "/", is too long or holds control bytes.
	InvalidPath Reason = "InvalidPath"
	// InvalidRegex: the proxy's PCRE does not accept the path as a regular expression.
	InvalidRegex Reason = "InvalidRegex"
	// HostConflict: an older object has already configured this setting for the same hostname.
	HostConflict Reason = "HostConflict"
	// PathConflict: an older object holds the same path of a host.
	PathConflict Reason = "PathConflict"
	// CanaryUnmatched: a canary Ingress has no main Ingress for its path in the same namespace.
	CanaryUnmatched Reason = "CanaryUnmatched"
)

// Reasons that concern access control.
const (
	// ForeignAccessControl: requests are rejected, because they need access control that headgate does not implement,
	// such as another product's policy.
	ForeignAccessControl Reason = "ForeignAccessControl"
	// MappingNotConfirmed: an EdgePolicy or a route that replaces the access rules of another gateway may be out of date.
	// Since the migration, those rules have been changed or extended, or have become unreadable.
	MappingNotConfirmed Reason = "MappingNotConfirmed"
	// ClosedForProtection: requests fail closed, because headgate cannot apply their access control safely.
	ClosedForProtection Reason = "ClosedForProtection"
	// ProtectionNotInForce: requests that one object is meant to protect are served by another object, without that protection.
	ProtectionNotInForce Reason = "ProtectionNotInForce"
	// InvalidUsers: a Secret for basic or digest authentication has invalid entries.
	InvalidUsers Reason = "InvalidUsers"
)

// Reasons that concern an EdgePolicy, which is headgate's resource for features such as logins and rate limits.
const (
	// InvalidPolicy: a field of an EdgePolicy is unknown or has a wrong value.
	InvalidPolicy Reason = "InvalidPolicy"
	// PolicyNotFound: an object names an EdgePolicy that does not exist, or cannot be read.
	PolicyNotFound Reason = "PolicyNotFound"
	// PolicyNotShared: an object references an EdgePolicy in another namespace, and the policy's shareWith does not allow that.
	PolicyNotShared Reason = "PolicyNotShared"
	// PolicyNotReady: an object names an EdgePolicy that has a problem of its own.
	PolicyNotReady Reason = "PolicyNotReady"
	// PathNotDelegated: an object asks for paths or a host that an EdgePolicy does not delegate to its namespace.
	PathNotDelegated Reason = "PathNotDelegated"
	// InvalidSecret: a Secret that an EdgePolicy references has a missing or invalid entry.
	InvalidSecret Reason = "InvalidSecret"
	// ProviderUnavailable: the identity provider of an EdgePolicy does not respond, or its response is unusable.
	ProviderUnavailable Reason = "ProviderUnavailable"
	// PluginNotFound: an EdgePolicy names a plugin that is not installed on this edge host.
	PluginNotFound Reason = "PluginNotFound"
	// InvalidPlugin: the file of a plugin cannot be used.
	InvalidPlugin Reason = "InvalidPlugin"
	// GeoIPUnavailable: an EdgePolicy names countries, and this edge host has no GeoIP database.
	GeoIPUnavailable Reason = "GeoIPUnavailable"
)

// Reasons that concern the configuration of nginx.
const (
	// UnusedSetting: a key of the ConfigMap of ingress-nginx has no effect.
	UnusedSetting Reason = "UnusedSetting"
	// OverriddenSetting: headgate.yaml overrides a key of the ingress-nginx ConfigMap with a different value.
	OverriddenSetting Reason = "OverriddenSetting"
	// SharedSetting: the ConfigMap of one Ingress class asks for its own value of a setting that all classes share.
	SharedSetting Reason = "SharedSetting"
	// ConfigRejected: nginx refuses the configuration that the routes need.
	ConfigRejected Reason = "ConfigRejected"
)

// Reasons that concern backends.
const (
	// InvalidBackend: a backend does not specify a valid Service and port.
	InvalidBackend Reason = "InvalidBackend"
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
	// AddressRefused: an upstream address is one that the edge host's configuration forbids.
	AddressRefused Reason = "AddressRefused"
	// UnusedAddress: an endpoint lists more than one address; the first is used.
	UnusedAddress Reason = "UnusedAddress"
)

// Reasons that concern the network between the edge host and the pods.
const (
	// PodsUnreachable: the pods of a Service can be reached neither directly nor through a NodePort.
	PodsUnreachable Reason = "PodsUnreachable"
	// PodsBlocked: a NetworkPolicy or a firewall blocks connections from the gateway to the pods of a Service.
	PodsBlocked Reason = "PodsBlocked"
	// PodsSilent: the pods of a Service do not respond to connection attempts. They are either blocked or overloaded.
	PodsSilent Reason = "PodsSilent"
	// NoNodePort: a Service has to be reached through a NodePort, but has no usable NodePort.
	NoNodePort Reason = "NoNodePort"
	// NodeUnreachable: a node is Ready, but does not respond on the local network.
	NodeUnreachable Reason = "NodeUnreachable"
	// RouteRefused: a node's address or pod CIDR is one that the edge host's configuration forbids.
	RouteRefused Reason = "RouteRefused"
)

// Reasons that concern TLS certificates.
const (
	// SecretNotFound: a TLS Secret does not exist; the default certificate is served.
	SecretNotFound Reason = "SecretNotFound"
	// InvalidCertificate: a TLS Secret holds no usable certificate and key.
	InvalidCertificate Reason = "InvalidCertificate"
	// CertificateMismatch: a certificate is not valid for the host; the default certificate is served.
	CertificateMismatch Reason = "CertificateMismatch"
	// CertificateNotIssued: ACME has not issued a certificate for a host. The host is served as if ACME were off.
	CertificateNotIssued Reason = "CertificateNotIssued"
	// CertificateNotRenewed: ACME has not renewed a certificate. The old certificate is served until it expires.
	CertificateNotRenewed Reason = "CertificateNotRenewed"
	// CertificateExpired: a certificate has expired; it is served unless the host has a better one.
	CertificateExpired Reason = "CertificateExpired"
	// IntermediateMissing: a certificate is served without the intermediate CA that has signed it, so many clients reject it.
	IntermediateMissing Reason = "IntermediateMissing"
	// CertificateNotYetValid: a certificate is not valid yet; it is served unless the host has a better one.
	CertificateNotYetValid Reason = "CertificateNotYetValid"
	// TLSHostUnused: spec.tls lists a host that no rule of the Ingress uses, or lists no hosts for a rule that matches every host.
	TLSHostUnused Reason = "TLSHostUnused"
)

// Reasons that concern the limits that keep one namespace from exhausting the gateway.
const (
	// TooManySettings: the annotations of a namespace ask nginx for too many different combinations of settings.
	TooManySettings Reason = "TooManySettings"
	// SettingsWait: a namespace has caused many nginx reloads, so its new settings are delayed until the next reload.
	SettingsWait Reason = "SettingsWait"
	// TooManyPaths: the paths of a namespace exceed the limit for one hostname, or do not fit into the proxy's memory.
	TooManyPaths Reason = "TooManyPaths"
	// HealthChecksLate: health checks are delayed, because a namespace needs more than its share of concurrent checks.
	HealthChecksLate Reason = "HealthChecksLate"
	// TooManyEndpoints: a Service exceeds its limit of endpoints; only those within the limit get requests.
	TooManyEndpoints Reason = "TooManyEndpoints"
	// TooManyPorts: a namespace exceeds its limit of TCP and UDP ports.
	TooManyPorts Reason = "TooManyPorts"
)

// Reasons that concern load balancers (Services of type LoadBalancer), and TCP and UDP ports.
const (
	// AllocationFailed: a load balancer cannot get the addresses that it asks for.
	AllocationFailed Reason = "AllocationFailed"
	// AddressConflict: an older object has the same address, and the two do not agree to share it. Without a cluster, it can also mean that
	// two names lead to the same address.
	AddressConflict Reason = "AddressConflict"
	// AddressOutsidePools: an address stays in use, although its pool is gone or would no longer give it to the object.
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
	// NoDirectReturn: a load balancer has externalTrafficPolicy: Local, but cannot use direct server return.
	// Its pods therefore do not see the client IP.
	NoDirectReturn Reason = "NoDirectReturn"
	// NodeLeftOut: a node fails the probes for direct server return, so the load balancer sends it no new connections.
	NodeLeftOut Reason = "NodeLeftOut"
	// IPFamilyMismatch: a TCP or UDP route is not served on an address of its Gateway, because its Services lack that IP family.
	IPFamilyMismatch Reason = "IPFamilyMismatch"
	// PortConflict: the port is already used by an older object, by the proxy, or by the edge host.
	PortConflict Reason = "PortConflict"
	// PortTaken: another program of this edge host listens on a port of a Service that uses the hosts' own addresses.
	PortTaken Reason = "PortTaken"
	// StreamNotServed: this edge host's TCP proxy (headgate-stream) is not running, or cannot listen on the port.
	StreamNotServed Reason = "StreamNotServed"
)
