package compose

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// filterWorld implements filter.World for one path. It notes each read in the host, which is built again when that object changes.
type filterWorld struct {
	*hostBuild
	c   *candidate
	env filter.Env
}

func (h *hostBuild) env(c *candidate, r *model.Route) *filter.Env {
	w, o := &filterWorld{hostBuild: h, c: c}, &h.options
	w.env = filter.Env{
		World: w, Claim: c.version.Claim, Path: c.path, Route: r, OnStandby: c.onStandby, Memo: h.memo,
		Options: filter.Options{AllowedResponseHeaders: o.AllowedResponseHeaders, ErrorBackend: o.ErrorBackend, Firewall: o.Firewall, NoCountries: o.NoCountries},
	}
	return &w.env
}

func (w *filterWorld) Report(p problem.Problem) { w.problems = append(w.problems, p) }

func (w *filterWorld) Tune(p *claim.Proxying) { w.tuneProxying(w.env.Route, p) }

func (w *filterWorld) Secret(ref claim.Ref, setting claim.Setting, content string) (*snapshot.Secret, error) {
	namespace := w.c.version.Meta.Namespace
	key := ref.In(namespace)
	if !annotations.IsObjectName(key.Name) { // it may be the credential itself, so it is neither printed nor sent to the API server
		return nil, w.env.Refuse(setting, problem.InvalidSecret,
			"the value is not the name of a Secret; create a Secret with "+content+", and write its name here")
	}
	if key.Namespace != namespace {
		return nil, w.env.Refuse(setting, problem.InvalidAnnotation, fmt.Sprintf("Secret %s is in another namespace; copy it into namespace %s and write its name", key, namespace))
	}
	w.seenSecrets, w.peerSecretKeys = append(w.seenSecrets, key), append(w.peerSecretKeys, key)
	switch secret := w.inputs.secrets[key]; {
	case secret == nil || secret.Type == tlsSecretType: // nothing bounds the number of those
		why := fmt.Sprintf("there is no Secret %s of type Opaque; create it with %s", problem.SecretName(key), content)
		return nil, w.env.RefuseMissing(setting, problem.SecretNotFound, problem.Ref{Kind: "Secret", Key: key}, why)
	case secret.Draft != nil:
		return nil, w.env.Refuse(setting, problem.ClosedForProtection, fmt.Sprintf("Secret %s cannot be used: %s", key, snapshot.HasDraft))
	default:
		return secret, nil
	}
}

// inUse reports whether a host names this version of a Secret.
func (b *Builder) inUse(secret *snapshot.Secret) bool {
	return b.inputs.secrets[secret.Key] == secret && b.peerSecretUsers[secret.Key] > 0
}

func (w *filterWorld) ConfigMap(ref claim.Ref, setting claim.Setting) (*snapshot.ConfigMap, error) {
	key := ref.In(w.c.version.Meta.Namespace)
	configMap, why, _ := w.findConfigMap(key)
	if why == "" && (configMap.TooLarge || encodedSize(configMap.Data) > claim.MaxConfigMapBytes) {
		why = fmt.Sprintf("it is too large; write at most %d bytes", claim.MaxConfigMapBytes)
	}
	if why != "" {
		return nil, w.refuseConfigMap(key, setting, why)
	}
	return configMap, nil
}

func (w *filterWorld) LargeConfigMap(ref claim.Ref, setting claim.Setting) (*snapshot.ConfigMap, error) {
	key := ref.In(w.c.version.Meta.Namespace)
	configMap, why, _ := w.findConfigMap(key)
	if why == "" && configMap.TooLarge {
		why = "it is too large; write at most 64 KiB"
	}
	if why != "" {
		return nil, w.refuseConfigMap(key, setting, why)
	}
	return configMap, nil
}

// refuseConfigMap closes the paths that need a ConfigMap. If creating the ConfigMap would fix that, the problem says so.
func (w *filterWorld) refuseConfigMap(key snapshot.Key, setting claim.Setting, why string) error {
	err := w.env.RefuseConfigMap(key, setting, why)
	if w.mayReadConfigMap(key) && w.inputs.configMaps[key] == nil {
		w.problems[len(w.problems)-1].Missing = problem.Ref{Kind: "ConfigMap", Key: key}
	}
	return err
}

func (w *filterWorld) mayReadConfigMap(key snapshot.Key) bool {
	return key.Namespace == w.c.version.Meta.Namespace || slices.Contains(w.options.SharedConfigMaps, key)
}

// OptionalConfigMap serves the paths as older releases did, which read no ConfigMaps.
func (w *filterWorld) OptionalConfigMap(ref claim.Ref, setting claim.Setting) (*snapshot.ConfigMap, error) {
	if ref.Name == "" {
		return nil, nil
	}
	key := ref.In(w.c.version.Meta.Namespace)
	if _, why, allowed := w.findConfigMap(key); !allowed {
		message := fmt.Sprintf("%s: ConfigMap %s cannot be used: %s", setting.Title, key, why)
		w.Report(w.c.version.Warning(setting.Field, problem.InvalidConfigMap, message).Until(problem.ServedWithout))
		return nil, nil
	}
	return w.ConfigMap(ref, setting)
}

// findConfigMap says why a ConfigMap cannot be used, and whether the administrator has allowed it: by the roles, or by sharedConfigMaps.
func (w *filterWorld) findConfigMap(key snapshot.Key) (_ *snapshot.ConfigMap, why string, allowed bool) {
	if !w.mayReadConfigMap(key) {
		return nil, "it is in another namespace; copy it, or have the administrator add it to sharedConfigMaps", false
	}
	w.seenConfigMaps = appendChanged(w.seenConfigMaps, key)
	switch found := w.inputs.configMaps[key]; {
	case found == nil:
		return nil, "it does not exist; create it", true
	case found.Unreadable != "":
		return nil, found.Unreadable, !found.Forbidden
	default:
		return found.Bounded(), "", true // those from manifests arrive whole
	}
}

// encodedSize is what entries take as JSON, if they have no control characters but tabs.
func encodedSize(data map[string]string) int {
	size := 0
	for key, value := range data {
		size += len(`["",""],`) + len(key) + len(value) + strings.Count(value, `"`) + strings.Count(value, `\`) + 5*strings.Count(value, "\t")
	}
	return size
}

func (w *filterWorld) Backend(to claim.Callee) (model.UpstreamID, error) {
	other := *w.c
	other.path = &claim.Path{Position: w.c.path.Position, Backend: to.Backend, Settings: to.Settings}
	ref, _, why := w.resolve(&other)
	if why != "" {
		return "", errors.New(why)
	}
	w.remoteUpstreams = append(w.remoteUpstreams, ref)
	return ref.id(), nil
}

func (w *filterWorld) FirstPort(key snapshot.Key, setting claim.Setting) (id model.UpstreamID, protected bool) {
	ref, found := w.firstPort(w.c, key, setting)
	if !found {
		return "", false
	}
	w.usedUpstreams = append(w.usedUpstreams, ref)
	own := w.servicesBehind(snapshot.Key{Namespace: w.c.version.Meta.Namespace, Name: w.c.path.Backend.Service})
	return ref.id(), slices.ContainsFunc(w.servicesBehind(key), func(k snapshot.Key) bool { return w.inputs.protected[k] > 0 || slices.Contains(own, k) })
}

func (w *filterWorld) Remote(url *claim.URL, setting claim.Setting) (model.Remote, []problem.Problem, error) {
	b := &remoteBuild{hostBuild: w.hostBuild, version: w.c.version, field: setting.Field, url: url}
	to, why := b.find()
	if why != "" {
		return to, b.found, errors.New(why)
	}
	return to, b.found, nil
}

func (w *filterWorld) Share(name string, value func() any) {
	store(&w.shared, name, cmp.Or(w.shared[name], w.sharedValues.parts[name]))
	if w.shared[name] == nil {
		w.shared[name] = &model.Shared{Name: name, Value: value()}
	}
}

func (w *filterWorld) ShareClients(c *model.Clients) string { return luastate.ClientsName(w.openTo(c)) }
