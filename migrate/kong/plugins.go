package kong

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/internal/textfile"
	"headgate/migrate/framework"
)

const (
	keyAuth      = "key-auth"
	basicAuth    = "basic-auth"
	jwt          = "jwt"
	acl          = "acl"
	rateLimiting = "rate-limiting"

	missingPluginMessage = "it refers to a plugin that may restrict access, but the input lacks that plugin, " +
		"or the ReferenceGrant for a plugin in another namespace; add them"
)

// isHarmless reports whether a type of plugin cannot restrict access, so that a route is safe to serve without it.
func isHarmless(pluginType string) bool {
	return slices.Contains(strings.Fields(`rate-limiting cors proxy-cache correlation-id prometheus opentelemetry zipkin datadog statsd
		file-log http-log tcp-log udp-log syslog loggly`), pluginType)
}

func peekText(field framework.Field) string {
	text, _ := field.Peek().(string)
	return text
}

func (c *converter) findPlugin(from *framework.Object, name string) *framework.Object {
	namespace := from.Namespace
	if other, rest, hasNamespace := strings.Cut(name, ":"); hasNamespace {
		namespace = other
		name = rest
	}
	if !c.Granted(from, kindPlugin, namespace, name) {
		return nil
	}
	return cmp.Or(c.Find(kindPlugin, namespace, name), c.Find(kindClusterPlugin, "", name))
}

// A missing plugin is nil in the result, and the annotation is not marked as converted.
func (c *converter) pluginsOf(o *framework.Object) (all []*framework.Object) {
	for _, name := range textfile.SplitList(peekText(o.Annotation(annotationPrefix + "plugins"))) {
		all = append(all, c.findPlugin(o, name))
	}
	return all
}

// belongsToOtherInstallation reports whether an object is known to belong to another Kong installation than the rule.
// Each installation has its own ingress class, and the class "" means unknown.
func (r *rule) belongsToOtherInstallation(o *framework.Object) bool {
	class := framework.ClassOf(o)
	return class != "" && r.class != "" && class != r.class
}

func (r *rule) globalPlugins() []*framework.Object {
	return slices.DeleteFunc(r.Objects(kindClusterPlugin), func(o *framework.Object) bool {
		return o.Labels["global"] != "true" || r.belongsToOtherInstallation(o)
	})
}

// Transformers and size limits do not decide who has access, although a route must not be served without them.
func mayRestrict(plugin *framework.Object) bool {
	pluginType := peekText(plugin.Key("plugin"))
	if plugin.Key("disabled").Peek() == true {
		return false
	}
	isTransformerOrSizeLimit := strings.HasSuffix(pluginType, "-transformer") || pluginType == "request-size-limiting"
	return !isHarmless(pluginType) && !isTransformerOrSizeLimit
}

// As in Kong, the route's plugins override the Service's, which override the global ones.
func (r *rule) choosePlugins() {
	r.plugins = map[string]*framework.Object{}
	r.overridePlugins(r.reportField, r.globalPlugins())
	if r.service != nil {
		annotation := r.service.Annotation(annotationPrefix + "plugins")
		servicePlugins := r.pluginsOf(r.service)
		annotation.AcceptText()
		r.overridePlugins(annotation, servicePlugins)
		r.referencedPlugins = append(r.referencedPlugins, servicePlugins...)
	}
	routePlugins, reportAt := r.readRoutePlugins()
	r.overridePlugins(reportAt, routePlugins)
	r.referencedPlugins = append(r.referencedPlugins, routePlugins...)
	r.routePlugins = routePlugins
}

func (r *rule) readRoutePlugins() (plugins []*framework.Object, reportAt framework.Field) {
	source := r.route.Source
	plugins = r.pluginsOf(source)
	reportAt = source.Annotation(annotationPrefix + "plugins")
	reportAt.AcceptText()
	for _, e := range r.Extensions {
		if e.Group == kongAPIGroup && e.Kind == kindPlugin {
			e.Field.MarkConverted()
			reportAt = r.reportField
			plugins = append(plugins, r.findPlugin(source, e.Name))
		}
	}
	return plugins, reportAt
}

// isConsumerScoped reports whether a plugin of this route is also referenced by a consumer or a consumer group. Kong then applies the
// plugin only to that consumer's requests on this route.
func (r *rule) isConsumerScoped(plugin *framework.Object) bool {
	if plugin.Labels["global"] == "true" {
		return false
	}
	return slices.ContainsFunc(slices.Concat(r.Objects(kindConsumer), r.Objects(kindGroup)), func(o *framework.Object) bool {
		return !r.belongsToOtherInstallation(o) && slices.Contains(r.pluginsOf(o), plugin)
	})
}

func (r *rule) overridePlugins(reportAt framework.Field, plugins []*framework.Object) {
	chosenByType := map[string]*framework.Object{}
	for _, plugin := range plugins {
		if plugin == nil {
			r.failClosed(reportAt, missingPluginMessage)
			continue
		}
		if plugin.Key("disabled").Bool() {
			plugin.Note("this plugin is disabled, so it is left out")
			continue
		}
		pluginType := plugin.Key("plugin").Text()
		switch {
		case r.isConsumerScoped(plugin):
			if !isHarmless(pluginType) { // A harmless one is just left out.
				r.failClosed(reportAt, "%s applies only to the consumers that refer to it, which cannot be converted", plugin)
			}
		case r.kongMaySkipClusterPlugin(plugin, pluginType):
			r.failClosed(reportAt,
				"Kong may ignore %s, because it lacks the route's class; set that class in its annotation kubernetes.io/ingress.class", plugin)
		case chosenByType[pluginType] != nil && chosenByType[pluginType] != plugin:
			r.failClosed(reportAt, "%s and %s are of the same type; remove one", chosenByType[pluginType], plugin)
		default:
			chosenByType[pluginType] = plugin
		}
	}
	maps.Copy(r.plugins, chosenByType)
}

// kongMaySkipClusterPlugin reports whether it is uncertain that Kong applies a KongClusterPlugin to this rule. There are two such cases:
//   - The plugin belongs to another ingress class.
//   - The plugin has no class, and would override another plugin of its type. If Kong does not load it, the other plugin applies, and
//     choosing the wrong one of the two could weaken access control.
func (r *rule) kongMaySkipClusterPlugin(plugin *framework.Object, pluginType string) bool {
	inEffect := r.plugins[pluginType]
	if plugin.Kind != kindClusterPlugin || plugin == inEffect {
		return false
	}
	if r.belongsToOtherInstallation(plugin) {
		return true
	}
	return framework.ClassOf(plugin) == "" && inEffect != nil
}

func (r *rule) applyPlugins() {
	converters := map[string]func(framework.Field){
		keyAuth: r.convertKeyAuth, basicAuth: r.convertBasicAuth, jwt: r.convertJWT, acl: r.convertACL,
		"ip-restriction": r.convertIPRestriction, rateLimiting: r.convertRateLimit,
		"cors": r.convertCORS, "proxy-cache": r.convertProxyCache, "request-size-limiting": r.convertSizeLimit,
		"request-termination": r.convertTermination, "redirect": r.convertRedirect,
		"request-transformer": r.transformRequest, "response-transformer": r.transformResponse,
	}
	pluginTypes := slices.Sorted(maps.Keys(r.plugins))
	if at := slices.Index(pluginTypes, "redirect"); at >= 0 { // convert it last, because it removes filters that other plugins add
		pluginTypes = append(slices.Delete(pluginTypes, at, at+1), "redirect")
	}
	for _, pluginType := range pluginTypes {
		plugin := r.plugins[pluginType]
		r.From = append(r.From, plugin.Field)
		// accessFingerprint identifies the rule's access control, so that rules with different checks can be told apart. Unlike in mayRestrict, a
		// size limit counts as a check here.
		if !isHarmless(pluginType) && !strings.HasSuffix(pluginType, "-transformer") {
			r.accessFingerprint += plugin.String()
		}
		switch convert := converters[pluginType]; {
		case convert != nil:
			convert(plugin.Key("config"))
			reportUnreadConfig(plugin)
		case pluginType == "prometheus":
			plugin.Note("this plugin is left out; headgate has its own metrics for each route")
		case isHarmless(pluginType):
			plugin.Differs("the plugin %s is left out; headgate.yaml has the settings for logs, metrics, traces and request IDs", pluginType)
		default:
			plugin.FailClosed("the plugin %s has no equivalent, and may restrict access; write an EdgePolicy in its place", pluginType)
		}
	}
}

func reportUnreadConfig(plugin *framework.Object) {
	plugin.Key("instance_name").AcceptText() // It only labels the plugin in Kong's admin API.
	if field := plugin.Key("protocols"); field.Exists() {
		protocols := field.Texts()
		if !slices.Contains(protocols, "http") || !slices.Contains(protocols, "https") {
			field.FailClosed("an EdgePolicy always applies to both HTTP and HTTPS; list both protocols, or remove the field")
		}
	}
	for _, field := range plugin.Key("config").Unread() {
		if items, isList := field.Peek().([]any); isList && len(items) == 0 { // An empty list has no effect.
			continue
		}
		if isHarmless(plugin.Key("plugin").Text()) {
			field.Differs("it is not converted")
		} else {
			field.FailClosed("it is not converted, and may restrict access")
		}
	}
	plugin.Key("config").MarkConverted() // Only empty and false values are left.
}
