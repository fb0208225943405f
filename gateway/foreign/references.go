package foreign

import (
	"regexp"
	"strings"
	"unicode"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// traefikCRDs ends the name by which Traefik refers to an object of Kubernetes, as in "shop-auth@kubernetescrd".
const traefikCRDs = "@kubernetescrd"

const (
	traefikRouter = "traefik.ingress.kubernetes.io/router."
	// RouterMiddlewares is the annotation with which an Ingress names Middlewares of Traefik.
	RouterMiddlewares = traefikRouter + "middlewares"
)

var objectText = regexp.MustCompile(`^[A-Z][A-Za-z0-9]{0,62}/([a-z0-9-]{1,63}/)?[A-Za-z0-9][A-Za-z0-9._-]{0,252}(@[a-z]{1,32})?$`)

// ValidObject reports whether a text can name a foreign object in the configuration.
func ValidObject(text string) bool { return objectText.MatchString(text) }

// ReferredKind returns the kind of the objects that an annotation lists, or "" if the annotation holds its rules itself.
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

// referredBy lists the objects that an annotation names, in its order.
func (m Mapper) referredBy(f *Finding) []claim.Key {
	var objects []claim.Key
	kind := ReferredKind(f.Annotation)
	for name := range strings.SplitSeq(f.Value, ",") {
		name = strings.TrimSpace(name)
		switch {
		case name == "":
		case kind == snapshot.KindKongPlugin:
			objects = append(objects, m.kongPlugin(claim.Key{Kind: kind, Key: keyIn(f.On.Namespace, name, ":")}))
		case kind == snapshot.KindNginxPolicy:
			objects = append(objects, claim.Key{Kind: kind, Key: keyIn(f.On.Namespace, name, "/")})
		default:
			objects = append(objects, m.traefikObjects(kind, name, f.On.Namespace)...)
		}
	}
	return objects
}

// keyIn reads a name that may begin with a namespace and the separator.
func keyIn(namespace, name, separator string) snapshot.Key {
	if other, rest, found := strings.Cut(name, separator); found {
		return snapshot.Key{Namespace: other, Name: rest}
	}
	return snapshot.Key{Namespace: namespace, Name: name}
}

// kongPlugin prefers a KongPlugin of the namespace to a KongClusterPlugin of the same name, as Kong does.
func (m Mapper) kongPlugin(local claim.Key) claim.Key {
	ofCluster := claim.Key{Kind: snapshot.KindKongClusterPlugin, Key: snapshot.Key{Name: local.Name}}
	if !m.knows(local) && m.knows(ofCluster) {
		return ofCluster
	}
	return local
}

// traefikObjects resolves a name such as "shop-auth@kubernetescrd". Traefik joins namespace and name with a hyphen, so "a-b-c" may mean
// a/b-c or a-b/c. All objects that exist or are mapped under that name count.
func (m Mapper) traefikObjects(kind, written, namespace string) []claim.Key {
	name, inCluster := strings.CutSuffix(written, traefikCRDs)
	if !inCluster {
		if !strings.Contains(written, "@") {
			written += "@kubernetes" // the provider of Ingresses
		}
		return []claim.Key{{Kind: kind, Key: snapshot.Key{Name: written}}}
	}
	name = normalizeForTraefik(name)
	objects := appendNew(nil, m.Objects.byTraefikName[[2]string{kind, name}]...)
	for _, entry := range m.Entries {
		for _, r := range entry.Replaces {
			if r.Object.Kind == kind && r.Object.Namespace != "" && traefikName(r.Object.Key) == name {
				objects = appendNew(objects, r.Object)
			}
		}
	}
	if len(objects) > 0 {
		return objects
	}
	// Nothing has that name. The guess only words the problem.
	guess := keyIn(namespace, name, "-")
	if rest, found := strings.CutPrefix(name, namespace+"-"); found {
		guess = snapshot.Key{Namespace: namespace, Name: rest}
	}
	return []claim.Key{{Kind: kind, Key: guess}}
}

func traefikName(key snapshot.Key) string { return normalizeForTraefik(key.Namespace + "-" + key.Name) }

// normalizeForTraefik replaces each run of other characters than letters and digits with one hyphen.
func normalizeForTraefik(name string) string {
	return strings.Join(strings.FieldsFunc(name, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsNumber(r) }), "-")
}
