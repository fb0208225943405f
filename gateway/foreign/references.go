package foreign

import (
	"strings"
	"unicode"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// traefikCRDSuffix marks a Traefik reference to a Kubernetes object, as in "shop-auth@kubernetescrd".
const traefikCRDSuffix = "@kubernetescrd"

const (
	traefikRouterPrefix = "traefik.ingress.kubernetes.io/router."
	// RouterMiddlewares is the annotation with which an Ingress references Traefik Middlewares.
	RouterMiddlewares = traefikRouterPrefix + "middlewares"
)

// objectNamePattern matches "Kind/[namespace/]name[@provider]".
var objectNamePattern = lazyregexp.New(`^[A-Z][A-Za-z0-9]{0,62}/([a-z0-9-]{1,63}/)?[A-Za-z0-9][A-Za-z0-9._-]{0,252}(@[a-z]{1,32})?$`)

// ValidObject reports whether the text is a valid way to name another gateway product's object in headgate.yaml, such as
// "Middleware/shop/auth" or "Middleware/auth@file".
func ValidObject(text string) bool { return objectNamePattern.MatchString(text) }

// ReferredKind returns the kind of the objects that an annotation of Traefik, Kong or NGINX references.
// It returns "" if the annotation's value is not a list of references.
func ReferredKind(annotation string) string {
	switch annotation {
	case RouterMiddlewares, "traefik.ingress.kubernetes.io/service.middlewares":
		return snapshot.KindMiddleware
	case "traefik.ingress.kubernetes.io/router.tls.options":
		return snapshot.KindTLSOption
	case "konghq.com/plugins", "plugins.konghq.com":
		return snapshot.KindKongPlugin
	case "nginx.org/policies", "nginx.com/policies":
		return snapshot.KindNginxPolicy
	}
	return ""
}

func (m Mapper) referencedObjects(f *Finding) []claim.Key {
	var objects []claim.Key
	kind := ReferredKind(f.Annotation)
	for name := range strings.SplitSeq(f.Value, ",") {
		name = strings.TrimSpace(name)
		switch {
		case name == "":
		case kind == snapshot.KindKongPlugin:
			plugin := claim.Key{Kind: kind, Key: parseQualifiedName(f.Target.Namespace, name, ":")}
			objects = append(objects, m.resolveKongPlugin(plugin))
		case kind == snapshot.KindNginxPolicy:
			objects = append(objects, claim.Key{Kind: kind, Key: parseQualifiedName(f.Target.Namespace, name, "/")})
		default:
			objects = append(objects, m.resolveTraefikReference(kind, name, f.Target.Namespace)...)
		}
	}
	return objects
}

func parseQualifiedName(defaultNamespace, name, separator string) snapshot.Key {
	if explicitNamespace, rest, found := strings.Cut(name, separator); found {
		return snapshot.Key{Namespace: explicitNamespace, Name: rest}
	}
	return snapshot.Key{Namespace: defaultNamespace, Name: name}
}

// As in Kong, a reference means the KongPlugin if it exists, and otherwise the KongClusterPlugin of the same name.
//
// A plugin also counts as existing if it is "mapped": headgate.yaml lists it as replaced by an EdgePolicy. Users may delete such a plugin
// after the migration, and the reference must keep its meaning.
func (m Mapper) resolveKongPlugin(namespaced claim.Key) claim.Key {
	clusterPlugin := claim.Key{Kind: snapshot.KindKongClusterPlugin, Name: namespaced.Name}
	if !m.existsOrIsMapped(namespaced) && m.existsOrIsMapped(clusterPlugin) {
		return clusterPlugin
	}
	return namespaced
}

// Traefik joins namespace and name with a hyphen, so "a-b-c" may mean a/b-c or a-b/c. The result includes every matching object that
// exists, or that headgate.yaml lists as replaced.
func (m Mapper) resolveTraefikReference(kind, reference, namespace string) []claim.Key {
	name, inCluster := strings.CutSuffix(reference, traefikCRDSuffix)
	if !inCluster { // The reference is to something that Traefik defines elsewhere, such as "auth@file", and so has no namespace.
		if !strings.Contains(reference, "@") {
			reference += "@kubernetes" // In an Ingress, a name without a provider belongs to Traefik's Ingress provider.
		}
		return []claim.Key{{Kind: kind, Name: reference}}
	}
	name = normalizeForTraefik(name)
	existing := m.Objects.byTraefikName[kindAndTraefikName{kind, name}]
	objects := appendUnique(nil, existing...)
	// Add the objects that headgate.yaml lists as replaced by an EdgePolicy, because they may have been deleted since.
	objects = appendUnique(objects, m.Entries.byTraefikName[kindAndTraefikName{kind, name}]...)
	if len(objects) > 0 {
		return objects
	}
	// No object has that name. Guess where the namespace ends, so that the error message can name an object. Prefer the namespace of
	// the referring object, and otherwise split at the first hyphen.
	guess := parseQualifiedName(namespace, name, "-")
	if rest, found := strings.CutPrefix(name, namespace+"-"); found {
		guess = snapshot.Key{Namespace: namespace, Name: rest}
	}
	return []claim.Key{{Kind: kind, Key: guess}}
}

func traefikName(key snapshot.Key) string { return normalizeForTraefik(key.Namespace + "-" + key.Name) }

func normalizeForTraefik(name string) string {
	return strings.Join(strings.FieldsFunc(name, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsNumber(r) }), "-")
}
