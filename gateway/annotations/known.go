package annotations

// later is an annotation that ingress-nginx knows and headgate does not serve yet.
type later struct {
	name string
	risk Risk
	// meanwhile is what its Ingress gets until then. The zero value leaves out the annotation alone: right for
	// comfort and tuning, wrong where its author keeps somebody out.
	meanwhile Meanwhile
	lacking   lacking
}

// lacking is what is to be built before an annotation can be served, in words for the reference page.
type lacking string

const (
	snippets lacking = "snippets: text for nginx.conf is never taken from an Ingress; ask for a typed annotation instead"
)

// notYet lists what of ingress-nginx v1.15's 138 annotation names (136 and two older spellings) is not in All,
// sorted by name. An annotation that gets served moves from here to All.
func notYet() []later {
	return []later{}
}

// Pending is an annotation that ingress-nginx knows and headgate does not serve yet.
type Pending struct {
	Name      string // without the prefix
	Meanwhile Meanwhile
	Lacking   string // what is to be built before it can be served
}

// NotYet lists what of ingress-nginx's annotations is not in All, sorted by name.
func NotYet() []Pending {
	var all []Pending
	for _, k := range notYet() {
		all = append(all, Pending{k.name, k.meanwhile, string(k.lacking)})
	}
	return all
}

// Known reports whether ingress-nginx knows an annotation of that name, which is written without its prefix, and
// how risky it is.
func Known(name string) (Risk, bool) {
	for _, a := range All() {
		if a.Name == name {
			return a.Risk, true
		}
	}
	for _, k := range notYet() {
		if k.name == name {
			return k.risk, true
		}
	}
	return "", false
}

// Names lists every name that Known knows, sorted by kind: served ones first.
func Names() []string {
	var names []string
	for _, a := range All() {
		names = append(names, a.Name)
	}
	for _, k := range notYet() {
		names = append(names, k.name)
	}
	return names
}
