package routing

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/filter"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// filterWorld implements filter.World, through which the filters of one path look up Secrets, ConfigMaps and Services. It records each
// lookup as a dependency, so that the path is rebuilt when that object changes.
type filterWorld struct {
	*Builder
	claimedPath *ClaimedPath
	env         filter.Env
}

func (b *Builder) Env(claimedPath *ClaimedPath, route *model.Route) *filter.Env {
	world := &filterWorld{Builder: b, claimedPath: claimedPath}
	world.env = filter.Env{
		World:            world,
		Claim:            claimedPath.Version.Claim,
		Path:             claimedPath.Path,
		Route:            route,
		UsesErrorBackend: claimedPath.usesErrorBackend,
		Memo:             b.parsedSecrets,
		Options: filter.Options{
			AllowedResponseHeaders: b.Options.AllowedResponseHeaders,
			ErrorBackend:           b.Options.ErrorBackend,
			Firewall:               b.Options.Firewall,
			NoCountriesReason:      b.Options.WhyNoCountryLookup,
		},
	}
	return &world.env
}

func (w *filterWorld) Report(p problem.Problem) { w.Problems = append(w.Problems, p) }

func (w *filterWorld) SetProxySettings(p *claim.Proxying) { w.applyProxySettings(w.env.Route, p) }

func (w *filterWorld) Secret(ref claim.Ref, setting claim.Setting, content string) (*snapshot.Secret, error) {
	namespace := w.claimedPath.Version.Meta.Namespace
	key := ref.In(namespace)
	// An invalid name may be the credential itself, pasted by mistake. So it is neither printed nor sent to the API server.
	if !annotations.IsObjectName(key.Name) {
		return nil, w.env.Refuse(setting, problem.InvalidSecret,
			"the value is not the name of a Secret; create a Secret with "+content+", and write its name here")
	}
	if key.Namespace != namespace {
		return nil, w.env.Refuse(setting, problem.InvalidAnnotation, fmt.Sprintf(
			"Secret %s is in another namespace; copy it into namespace %s and write its name", key, namespace))
	}
	w.SeenSecrets = append(w.SeenSecrets, key)
	w.BackendSecretKeys = append(w.BackendSecretKeys, key)
	switch secret := w.Inputs.Secrets[key]; {
	case secret == nil || secret.Type == core.TLSSecretType: // A TLS Secret counts as missing: filters accept only Opaque Secrets.
		why := fmt.Sprintf("there is no Secret %s of type Opaque; create it with %s", problem.SecretName(key), content)
		return nil, w.env.RefuseMissing(setting, problem.SecretNotFound, problem.Ref{Kind: "Secret", Key: key}, why)
	case secret.Draft != nil:
		return nil, w.env.Refuse(setting, problem.ClosedForProtection, fmt.Sprintf("Secret %s cannot be used: %s", key, snapshot.DraftMessage))
	default:
		return secret, nil
	}
}

func (st *Stage) isSecretInUse(secret *snapshot.Secret) bool {
	return st.Inputs.Secrets[secret.Key] == secret && st.certs.NamedSecretUsers[secret.Key] > 0
}

// An error makes the path fail closed.
func (w *filterWorld) ConfigMap(ref claim.Ref, setting claim.Setting) (*snapshot.ConfigMap, error) {
	key := ref.In(w.claimedPath.Version.Meta.Namespace)
	configMap, why, _ := w.findConfigMap(key)
	if why != "" {
		return nil, w.refuseConfigMap(key, setting, why)
	}
	if configMap.TooLarge || encodedSize(configMap.Data) > claim.MaxConfigMapBytes {
		why = fmt.Sprintf("it is too large; write at most %d bytes", claim.MaxConfigMapBytes)
		return nil, w.refuseConfigMap(key, setting, why)
	}
	return configMap, nil
}

// LargeConfigMap is like ConfigMap, but accepts up to 64 KiB. That is the size above which headgate marks any ConfigMap as TooLarge.
func (w *filterWorld) LargeConfigMap(ref claim.Ref, setting claim.Setting) (*snapshot.ConfigMap, error) {
	key := ref.In(w.claimedPath.Version.Meta.Namespace)
	configMap, why, _ := w.findConfigMap(key)
	if why == "" && configMap.TooLarge {
		why = "it is too large; write at most 64 KiB"
	}
	if why != "" {
		return nil, w.refuseConfigMap(key, setting, why)
	}
	return configMap, nil
}

func (w *filterWorld) refuseConfigMap(key snapshot.Key, setting claim.Setting, why string) error {
	err := w.env.RefuseConfigMap(key, setting, why)
	if w.mayReadConfigMap(key) && w.Inputs.ConfigMaps[key] == nil {
		w.Problems[len(w.Problems)-1].Missing = problem.Ref{Kind: "ConfigMap", Key: key}
	}
	return err
}

func (w *filterWorld) mayReadConfigMap(key snapshot.Key) bool {
	return key.Namespace == w.claimedPath.Version.Meta.Namespace || slices.Contains(w.Options.SharedConfigMaps, key)
}

// OptionalConfigMap is like ConfigMap, except when headgate is not permitted to read the ConfigMap. It then reports a warning and returns
// nil, and the path is served without the setting. Older releases read no ConfigMaps, so failing closed would break paths on an upgrade.
func (w *filterWorld) OptionalConfigMap(ref claim.Ref, setting claim.Setting) (*snapshot.ConfigMap, error) {
	if ref.Name == "" {
		return nil, nil
	}
	key := ref.In(w.claimedPath.Version.Meta.Namespace)
	if _, why, accessDenied := w.findConfigMap(key); accessDenied {
		message := fmt.Sprintf("%s: ConfigMap %s cannot be used: %s", setting.Title, key, why)
		warning := w.claimedPath.Version.Warning(setting.Field, problem.InvalidConfigMap, message)
		w.Report(warning.WithOutcome(problem.ServedWithout))
		return nil, nil
	}
	return w.ConfigMap(ref, setting)
}

// accessDenied is true if headgate may not read the ConfigMap, because RBAC forbids it, or because the ConfigMap is in another namespace
// and is not shared.
func (w *filterWorld) findConfigMap(key snapshot.Key) (_ *snapshot.ConfigMap, why string, accessDenied bool) {
	if !w.mayReadConfigMap(key) {
		return nil, "it is in another namespace; copy it, or have the administrator add it to sharedConfigMaps", true
	}
	w.seenConfigMaps = collection.AppendUnlessLast(w.seenConfigMaps, key)
	switch found := w.Inputs.ConfigMaps[key]; {
	case found == nil:
		return nil, "it does not exist; create it", false
	case found.Unreadable != "":
		return nil, found.Unreadable, found.Forbidden
	default:
		// ConfigMaps from manifest files have not had the size check yet.
		return found.Bounded(), "", false
	}
}

// encodedSize returns the size of the entries as JSON pairs, ["key","value"]. It assumes that tabs are the only control characters.
func encodedSize(data map[string]string) int {
	size := 0
	for key, value := range data {
		// A quote or a backslash needs one more byte. A tab, escaped as \u0009, needs five more.
		escapeBytes := strings.Count(value, `"`) + strings.Count(value, `\`) + 5*strings.Count(value, "\t")
		size += len(`["",""],`) + len(key) + len(value) + escapeBytes
	}
	return size
}

func (w *filterWorld) Backend(callee claim.Callee) (model.UpstreamID, error) {
	// Resolve the Service as if it were the backend of a copy of the path.
	calleePath := *w.claimedPath
	calleePath.Path = &claim.Path{Position: w.claimedPath.Path.Position, Backend: callee.Backend, Settings: callee.Settings}
	ref, _, why := w.resolveBackend(&calleePath)
	if why != "" {
		return "", errors.New(why)
	}
	w.calledUpstreams = append(w.calledUpstreams, ref)
	return ref.ID(), nil
}

// UpstreamOfFirstPort returns the upstream for the first port of a Service, such as a Service that renders error pages.
//
// protected is true if a request that the proxy has denied must not reach the Service. For example, the proxy fetches the error page for
// a 403 from this Service. If the Service is also the path's backend, the denied request would reach that backend after all.
func (w *filterWorld) UpstreamOfFirstPort(key snapshot.Key, setting claim.Setting) (id model.UpstreamID, protected bool) {
	ref, found := w.firstPort(w.claimedPath, key, setting)
	if !found {
		return "", false
	}
	w.UsedUpstreams = append(w.UsedUpstreams, ref)
	pathBackend := snapshot.Key{Namespace: w.claimedPath.Version.Meta.Namespace, Name: w.claimedPath.Path.Backend.Service}
	// An ExternalName Service may be an alias of another Service, so follow the aliases on both sides.
	pathBackendAndAliases := w.externalNameChain(pathBackend)
	for _, service := range w.externalNameChain(key) {
		hasProtectedRoute := w.Inputs.ProtectedServices[service] > 0
		isPathBackend := slices.Contains(pathBackendAndAliases, service)
		if hasProtectedRoute || isPathBackend {
			return ref.ID(), true
		}
		if len(w.policiesOfService(service)) > 0 { // A policy on the Service may restrict access to it.
			return ref.ID(), true
		}
	}
	return ref.ID(), false
}

func (w *filterWorld) ResolveRemoteURL(url *claim.URL, setting claim.Setting) (model.Remote, []problem.Problem, error) {
	resolver := &urlResolver{Builder: w.Builder, path: w.claimedPath, field: setting.Field, url: url}
	remote, why := resolver.resolveURL()
	if why != "" {
		return remote, resolver.problems, errors.New(why)
	}
	return remote, resolver.problems, nil
}

// Share registers a value that is sent to the proxy once for all routes. value is called only if the name is new.
func (w *filterWorld) Share(name string, value func() any) {
	shared := cmp.Or(w.filterData[name], w.sharedValues.Get(name))
	if shared == nil {
		shared = &model.Shared{Name: name, Value: value()}
	}
	collection.InitAndPut(&w.filterData, name, shared)
}

func (w *filterWorld) ShareAllowList(allowList *model.IPAllowList) string {
	return luastate.AllowListName(w.UseAllowList(allowList))
}

func (w *filterWorld) Plugin(name string) *snapshot.Plugin {
	w.preloadPluginProfiles()
	return w.Inputs.LastSnapshot.Plugin(name)
}

// preloadPluginProfiles keeps the profiles that a plugin may need in nginx.conf, even while no route uses them. With these in place, a
// plugin can be installed, and can gain or lose its hook for response bodies, without a reload.
func (w *filterWorld) preloadPluginProfiles() {
	ingressProfile := w.DefaultProfile
	ingressProfile.Steps = true

	ingressWithBodyFilter := ingressProfile
	ingressWithBodyFilter.BodyFilter = true

	httpRouteWithBodyFilter := ForFilters(w.httpRouteProfile())
	httpRouteWithBodyFilter.BodyFilter = true

	w.preloadedByUnit = []model.Profile{ingressProfile, ingressWithBodyFilter, httpRouteWithBodyFilter}
}

func (w *filterWorld) Provider(id string) *snapshot.Provider {
	w.SeenServices = append(w.SeenServices, core.KeyOfProvider(id))
	return w.Inputs.Providers[id]
}

// IdentityProviderUpstream returns the upstream for the URL of an identity provider.
//
// If the provider is itself behind this gateway, the proxy connects to the gateway over HTTPS like any client, and verifies the
// certificate. It does not take the shortcut of ResolveRemoteURL, which looks up the target's route on the listener of the client's
// request. A tenant could add a route for the provider's hostname to its own Gateway, and so impersonate the provider.
func (w *filterWorld) IdentityProviderUpstream(url *claim.URL, setting claim.Setting) (model.UpstreamID, []problem.Problem) {
	resolver := &urlResolver{Builder: w.Builder, path: w.claimedPath, field: setting.Field, url: url}
	var id model.UpstreamID
	var why string
	if service, isService := snapshot.ServiceOfName(url.Host); isService {
		id, why = resolver.serviceUpstream(service)
	} else {
		id, why = resolver.externalUpstream(url.Host)
	}
	if id != "" || why != "" {
		return id, resolver.problems
	}

	// There is neither an upstream nor an error, which means that the URL's host is this gateway.
	if !url.TLS {
		resolver.reportProblem(problem.AddressRefused, fmt.Sprintf("host %q of the URL is this gateway", url.Host), "write https://")
		return "", resolver.problems
	}
	id = resolver.useUpstream(upstream.Ref{
		Service:           snapshot.Key{Namespace: resolver.path.Version.Meta.Namespace, Name: url.Host},
		Port:              url.Port,
		Variant:           model.URLVariant,
		MayPointToGateway: true,
	})
	return id, resolver.problems
}

// OwnListenerUpstream returns an upstream for this gateway's own HTTPS listener, if DNS does not know the URL's host. Otherwise it returns
// "".
//
// The method does not check that the gateway has such a route. A wrong guess is safe, because the caller verifies the certificate.
func (w *filterWorld) OwnListenerUpstream(url *claim.URL) model.UpstreamID {
	resolver := &urlResolver{Builder: w.Builder, path: w.claimedPath, url: url}
	if !url.TLS || !resolver.atGatewayPort() {
		return ""
	}
	resolution := resolver.Inputs.Resolutions[url.Host]
	isUnknownToDNS := resolution != nil && resolution.Unknown && len(resolution.Addresses) == 0
	if !isUnknownToDNS {
		return ""
	}
	for _, listener := range resolver.Options.Listeners {
		address, reachable := resolver.localAddressOf(listener)
		// A listener with the PROXY protocol would expect a header that the call does not send.
		if listener.Scheme != model.HTTPS || listener.ProxyProtocol || !reachable {
			continue
		}
		return resolver.useUpstream(upstream.Ref{
			Service: snapshot.Key{Namespace: resolver.path.Version.Meta.Namespace, Name: address.String()},
			Port:    listener.Address.Port(), Variant: model.URLVariant, MayPointToGateway: true,
		})
	}
	return ""
}

// localAddressOf returns an address at which this host reaches one of its own listeners.
//
// For a listener on all addresses, it avoids 127.0.0.1, because the proxy's request would then also come from 127.0.0.1. Some users write
// an IP allow-list with only that address to keep everybody out. Any policy can trigger this request, so it must not pass such a list.
func (r *urlResolver) localAddressOf(listener model.Listener) (_ netip.Addr, found bool) {
	bound := listener.Address.Addr()
	if !bound.IsUnspecified() {
		return bound, true
	}
	for _, hostAddress := range r.Options.OwnAddresses {
		// Skip virtual IPs, which can move to another host.
		isVirtualIP := r.DeniedAddresses.WhyAddressRefused(hostAddress) == reach.VIP
		if hostAddress.IsGlobalUnicast() && hostAddress.Is4() == bound.Is4() && !isVirtualIP {
			return hostAddress, true
		}
	}
	return netip.Addr{}, false
}

func (b *Builder) externalNameChain(key snapshot.Key) []snapshot.Key {
	keys := []snapshot.Key{key}
	for range snapshot.MaxAliases { // The limit also ends a cycle of aliases.
		s := b.Inputs.Services[key]
		if s == nil || s.Type != snapshot.ServiceExternalName {
			break
		}
		key, _ = snapshot.ServiceOfName(s.ExternalHost())
		if key == (snapshot.Key{}) {
			break
		}
		keys = append(keys, key)
		b.SeenServices = append(b.SeenServices, key)
	}
	return keys
}
