package repolint

import (
	"fmt"

	"headgate/migrate/gitops"
	"headgate/migrate/lending"
	"headgate/ops/lint"
	"headgate/sync/source/manifests"
)

// lendReferenced adds the Services, Secrets and classes that a variant needs, because they may belong to a unit of another variant. The
// first variant gets all of them, so that whatever concerns them together is reported once.
func lendReferenced(variants []*variant, documents []gitops.Document, named []lint.File, options lint.Options) {
	var shared []gitops.Document
	isShared := map[string]bool{} // Only the first document with an ID is ever lent.
	for _, d := range documents {
		if id := idOf(d); !isJudged(d) && !isShared[id] {
			isShared[id] = true
			shared = append(shared, d)
			variants[0].borrow(d)
		}
	}
	if len(variants) == 1 {
		return
	}
	// The named files may rely on the default namespace without mentioning it.
	common := fmt.Appendf(nil, "%s %+v", options.Namespace, options.Config)
	for _, f := range named {
		common = append(append(common, ' '), f.Content...)
	}
	lender := lending.New(rawDocuments(shared), common)
	for _, v := range variants[1:] {
		for _, at := range lender.Find(rawDocuments(v.documents)) {
			v.borrow(shared[at])
		}
	}
}

func (v *variant) borrow(d gitops.Document) {
	if _, found := v.byID[idOf(d)]; !found {
		v.add(d)
	}
}

func rawDocuments(documents []gitops.Document) []manifests.Raw {
	raw := make([]manifests.Raw, len(documents))
	for i, d := range documents {
		raw[i] = d.Raw
	}
	return raw
}
