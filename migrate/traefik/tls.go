package traefik

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/traefik/rule"
)

// "TLS options" are Traefik's term for a named set of handshake settings, such as minVersion and clientAuth. A "spec" is the input field
// that defines such a set. It is in a TLSOption object, in the Helm values or in a file.

type routerTLS struct {
	secret      snapshot.Key
	resolver    string // the name of the ACME certificate resolver, or ""
	hasDomains  bool
	passthrough bool
	// optionsSpec is the spec of the TLS options that the router references, if any.
	optionsSpec framework.Field
}

// certificate is a TLS Secret, with the hosts of the object that references it. Traefik can use any certificate for any router.
type certificate struct {
	secret snapshot.Key
	hosts  []string
}

func (t *translation) readTLS(s scope, f framework.Field) *routerTLS {
	tls := &routerTLS{resolver: f.Get("certResolver").Text(), passthrough: f.Get("passthrough").Bool()}
	if name := f.Get("secretName").Text(); name != "" {
		tls.secret = snapshot.Key{Namespace: s.namespace, Name: name}
	}
	f.Get("store").MarkConverted() // Traefik has only the default store.
	tls.hasDomains = s.readDomains(f)
	optionName := f.Get("options.name").Text()
	optionNamespace := f.Get("options.namespace").Text()
	if optionName != "" && optionName != "default" {
		tls.optionsSpec = t.findTLSOption(s, optionName, optionNamespace, f.Get("options"))
	}
	return tls
}

func (t *translation) readIngressTLS(in *installation, o *framework.Object) *routerTLS {
	optionsRef := annotation(o, "router.tls.options")
	tls := &routerTLS{resolver: annotation(o, "router.tls.certresolver").Text()}
	for _, name := range o.Annotations(annotationPrefix + "router.tls.domains.") {
		in.addOrderedNames(tls.resolver, o.Annotation(name).Text())
		tls.hasDomains = true
	}
	if name := optionsRef.Text(); name != "" && name != "default" {
		tls.optionsSpec = t.findTLSOption(scope{installation: in}, name, "", optionsRef)
	}
	enablesTLS := annotation(o, "router.tls").Bool() || tls.resolver != "" || tls.hasDomains || optionsRef.Exists()
	if !enablesTLS {
		return nil
	}
	return tls
}

func (t *translation) findTLSOption(s scope, name, namespace string, refField framework.Field) framework.Field {
	if bareName, isFile := strings.CutSuffix(name, "@file"); isFile && s.findInFiles("tls.options", bareName).Exists() {
		return s.findInFiles("tls.options", bareName)
	}
	// Search the Helm values backwards, because later values override earlier ones. The chart creates a TLSOption for each key of tlsOptions.
	// A reference names it either as NAMESPACE-KEY@kubernetescrd, or by key and namespace.
	for _, values := range slices.Backward(t.Values()) {
		releaseNamespace := values.Object().Namespace
		for _, key := range values.Get("tlsOptions").Keys() {
			byQualifiedName := name == normalizeName(releaseNamespace+"-"+key)+"@kubernetescrd"
			byKey := name == key && cmp.Or(namespace, s.namespace) == releaseNamespace
			if byQualifiedName || byKey {
				return values.Get("tlsOptions").Key(key)
			}
		}
	}
	if o := t.resolveObject(s, "TLSOption", name, namespace, refField); o != nil {
		return o.Get("spec")
	}
	return framework.Field{}
}

// tlsOptionsFor returns the specs of all TLS options that may apply to a host with the given routers. A router uses the options that it
// names, or else those of the entry point, or else Traefik's default options.
//
// In case of doubt, the result has several specs, so that no restriction is lost.
func (t *translation) tlsOptionsFor(e *entryPoint, host string, routers []*router) (specs []framework.Field) {
	var entryPointSpec framework.Field
	if optionsRef := e.option("http.tls.options"); optionsRef.value != "" && optionsRef.value != "default" {
		entryPointSpec = t.findTLSOption(scope{installation: e.installation}, optionsRef.value, "", optionsRef.from)
	}
	usesDefault := host == "" // The catch-all listener, which has no host, may always use the defaults.
	for _, r := range routers {
		routerSpec := entryPointSpec
		if r.tls != nil && r.tls.optionsSpec.Exists() {
			routerSpec = r.tls.optionsSpec
		}
		// A router with a TLS section that names no options may get the defaults, even if the entry point names some options. So include both.
		ownTLSWithoutOptions := r.tls != nil && !r.tls.optionsSpec.Exists()
		if ownTLSWithoutOptions || !routerSpec.Exists() {
			usesDefault = true
		}
		isSameSpec := func(f framework.Field) bool {
			return f.Object() == routerSpec.Object() && f.Path() == routerSpec.Path()
		}
		if routerSpec.Exists() && !slices.ContainsFunc(specs, isSameSpec) {
			specs = append(specs, routerSpec)
		}
	}
	if len(routers) == 0 && entryPointSpec.Exists() {
		specs = append(specs, entryPointSpec)
	}
	// Traefik also falls back to the defaults if no options are named, or if the routers of one host name different ones.
	routersAgreeOnOneSpec := len(routers) > 0 && len(specs) == 1
	if usesDefault || !routersAgreeOnOneSpec {
		specs = append(specs, t.defaultSpecs(e.installation, "TLSOption", "tlsOptions", "tls.options")...)
	}
	return specs
}

func (t *translation) secretFor(host string) snapshot.Key {
	_, parent, _ := strings.Cut(host, ".")
	for _, c := range t.certificates {
		if slices.Contains(c.hosts, host) {
			return c.secret
		}
	}
	for _, c := range t.certificates {
		names := append(t.dnsNamesOf(c.secret), c.hosts...)
		if slices.Contains(names, host) || slices.Contains(names, "*."+parent) {
			return c.secret
		}
	}
	return snapshot.Key{}
}

func (t *translation) dnsNamesOf(secret snapshot.Key) []string {
	names, known := t.dnsNames[secret]
	if known {
		return names
	}
	data, _ := t.SecretData(secret.Namespace, secret.Name)
	if leaf := pki.FirstCertificate([]byte(data["tls.crt"])); leaf != nil {
		names = leaf.DNSNames
	}
	for _, o := range t.Objects("Certificate") {
		if o.Namespace == secret.Namespace && o.Get("spec.secretName").Text() == secret.Name {
			names = append(names, o.Get("spec.dnsNames").Texts()...)
		}
	}
	t.dnsNames[secret] = slices.Clip(names) // Clip keeps a caller's append from writing into the cache.
	return t.dnsNames[secret]
}

// A router without a hostname counts only for the catch-all listener.
func routersForHost(routers []*router, host string) []*router {
	isForHost := func(m rule.Match) bool {
		if m.Host.Name == "" {
			return host == ""
		}
		return m.Host.Includes(host)
	}
	return slices.DeleteFunc(slices.Clone(routers), func(r *router) bool { return !slices.ContainsFunc(r.matches, isForHost) })
}

// readDefaultTLSStore reads Traefik's TLSStore named "default".
//
// If the input lacks a certificate's Secret, its DNS names may be unknown, so that it is never used. The result lists these certificates.
func (t *translation) readDefaultTLSStore(in *installation, gatewayLabel string) (certsWithoutNames []framework.Field) {
	const notInFiles = "" // stores are not looked up in configuration files
	for _, store := range t.defaultSpecs(in, "TLSStore", "tlsStore", notInFiles) {
		if name := store.Get("defaultCertificate.secretName").Text(); name != "" {
			t.Gateway(gatewayLabel).DefaultCertificate = snapshot.Key{Namespace: store.Object().Namespace, Name: name}
		}
		for _, storeCert := range store.Get("certificates").Items() {
			key := snapshot.Key{Namespace: store.Object().Namespace, Name: storeCert.Get("secretName").Text()}
			if !slices.ContainsFunc(t.certificates, func(c certificate) bool { return c.secret == key }) {
				t.certificates = append(t.certificates, certificate{secret: key})
			}
			if len(t.dnsNamesOf(key)) == 0 {
				certsWithoutNames = append(certsWithoutNames, storeCert)
			}
		}
	}
	return certsWithoutNames
}

// configureListenerTLS applies a host's TLS options to its listener, and chooses a certificate Secret or ACME. It returns the input fields
// that affect the handshake. If one of them cannot be converted, the host's routes must fail closed.
func (t *translation) configureListenerTLS(
	listener *framework.Listener, e *entryPoint, host string, routers []*router,
) (affectingFields []framework.Field) {
	routers = routersForHost(routers, host)
	if optionsRef := e.option("http.tls.options"); optionsRef.value != "" {
		affectingFields = append(affectingFields, optionsRef.from)
	}
	specs := t.tlsOptionsFor(e, host, routers)
	t.recordMinTLSVersions(specs)
	for _, spec := range specs {
		affectingFields = append(affectingFields, spec)
		t.applyTLSOption(listener, spec)
	}
	certsWithoutNames := t.readDefaultTLSStore(e.installation, listener.Gateway)
	listener.Secret = t.secretFor(host)
	if listener.Secret.Name != "" {
		return affectingFields
	}
	for _, storeCert := range certsWithoutNames {
		storeCert.Differs("the hosts of this certificate are unknown, so it is not offered; add its Secret or its Certificate to the input")
	}
	t.configureACME(listener, e, host, routers)
	// One of these certificates might have been meant for this host, so the warnings about them apply to its routes.
	return append(affectingFields, certsWithoutNames...)
}

func (t *translation) defaultSpecs(in *installation, kind, valuesKey, fileKey string) (all []framework.Field) {
	for _, o := range t.Objects(kind) {
		if o.Name == "default" {
			all = append(all, o.Get("spec"))
		}
	}
	for _, values := range t.Values() {
		all = append(all, values.Get(valuesKey+".default"))
	}
	for _, file := range in.files {
		all = append(all, file.Get(fileKey+".default"))
	}
	return slices.DeleteFunc(all, func(f framework.Field) bool { return !f.Exists() })
}

func (t *translation) recordMinTLSVersions(specs []framework.Field) {
	if len(specs) == 0 {
		t.allowsOlderTLS = true
	}
	for _, spec := range specs {
		if version := spec.Get("minVersion"); version.Text() == "VersionTLS13" {
			t.tls13Fields = append(t.tls13Fields, version)
		} else {
			t.allowsOlderTLS = true
		}
	}
}

// applyMinTLSVersion requires TLS 1.3 only if every host does, because headgate has one setting for all hosts.
func (t *translation) applyMinTLSVersion() {
	for _, version := range t.tls13Fields {
		if t.allowsOlderTLS {
			version.Differs("headgate also offers TLS 1.2; tls.protocols in headgate.yaml changes that for all hostnames")
		} else {
			t.RequestSetting(version, "tls.protocols", "TLSv1.3")
		}
	}
}

func (t *translation) applyTLSOption(listener *framework.Listener, spec framework.Field) {
	if version := spec.Get("minVersion"); version.Text() == "VersionTLS10" || version.Text() == "VersionTLS11" {
		version.Differs("headgate requires at least TLS 1.2; tls.protocols in headgate.yaml can allow older versions for all hostnames")
	}
	reportHandshakeOptions(spec)
	t.convertClientAuth(listener, spec)
	// A field that no converter has read might restrict access, so the routes that depend on it must fail closed. The migration framework does
	// that by itself for a TLSOption object, but not for options from a file or from Helm values.
	if spec.Object().Kind != "TLSOption" {
		spec.Get("labels").MarkConverted() // The chart only copies these labels to the TLSOption that it creates.
		failClosedOnUnreadFields(spec)
	}
}

func reportHandshakeOptions(spec framework.Field) {
	const message = "this option is left out; the keys under tls in headgate.yaml apply to all hostnames"
	protocols := spec.Get("alpnProtocols").Texts()
	limitsClients := map[string]bool{
		"maxVersion": spec.Get("maxVersion").Text() != "VersionTLS13", "cipherSuites": true, "curvePreferences": true,
		"alpnProtocols": !slices.Contains(protocols, "h2") || !slices.Contains(protocols, "http/1.1"),
		// These affect only unknown hostnames, or the cost of a handshake.
		"sniStrict": false, "disableSessionTickets": false, "preferServerCipherSuites": false,
	}
	for _, key := range slices.Sorted(maps.Keys(limitsClients)) {
		if option := spec.Get(key); option.Exists() && limitsClients[key] {
			option.Differs(message)
		} else if option.Exists() {
			option.Note(message)
		}
	}
}

// convertClientAuth moves a listener that requires client certificates to a separate Gateway, because a Gateway can require them only
// for a whole port.
func (t *translation) convertClientAuth(listener *framework.Listener, spec framework.Field) {
	caSecrets := spec.Get("clientAuth.secretNames").Texts()
	authType := spec.Get("clientAuth.clientAuthType")
	if authType.Text() == "NoClientCert" || !spec.Get("clientAuth").Exists() {
		return
	}
	if authType.Text() != "RequireAndVerifyClientCert" || len(caSecrets) == 0 || listener.Protocol != gatewayv1.HTTPSProtocolType {
		authType.FailClosed("only RequireAndVerifyClientCert with secretNames is converted, and only for HTTPS")
		return
	}
	namespace := spec.Object().Namespace
	originalLabel := listener.Gateway
	listener.Gateway = strings.TrimPrefix(originalLabel+"-"+namespace+"-"+caSecrets[0], "-")
	t.mtlsGateways[listener.Gateway] = originalLabel

	validation := &gatewayv1.FrontendTLSValidation{}
	for _, name := range caSecrets {
		validation.CACertificateRefs = append(validation.CACertificateRefs,
			gatewayv1.ObjectReference{Kind: "Secret", Name: gatewayv1.ObjectName(name)})
	}
	mtlsGateway := t.Gateway(listener.Gateway)
	mtlsGateway.Namespace = namespace // The references to the CA Secrets have no namespace, so the Gateway must be in that of the Secrets.
	mtlsGateway.Spec.TLS = &gatewayv1.GatewayTLSConfig{
		Frontend: &gatewayv1.FrontendTLSConfig{Default: gatewayv1.TLSConfig{Validation: validation}},
	}
}
