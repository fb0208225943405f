package manifests

import (
	"bytes"
	"slices"

	"headgate/gateway/snapshot"
)

// giveUpMoved takes from an emptied file the objects that another file defines, so that they do not return when they are deleted there.
// definitionOf returns that definition, or nil. The result says whether the file's saved copy is outdated.
//
// A definition that differs may be a forgotten duplicate instead of a move. The old one then stays as a draft, which is never served,
// but whose access control fails closed until the emptied file is written or deleted.
func (p *parsed) giveUpMoved(definitionOf func(objectID) snapshot.Object) (changed bool) {
	var objects []*object
	drafts := slices.Clone(p.drafts) // A result that is waiting to be saved may share the slice.
	for _, o := range p.objects {
		if definitionOf(o.id) == nil {
			objects = append(objects, o)
		} else {
			drafts = append(drafts, &draft{object: o, wasServed: true})
		}
	}
	drafts = slices.DeleteFunc(drafts, func(d *draft) bool {
		other := definitionOf(d.id)
		return other != nil && !d.mayRestrictMoreThan(other)
	})
	changed = len(objects) != len(p.objects) || len(drafts) != len(p.drafts)
	p.objects, p.drafts = objects, drafts
	if len(objects)+len(drafts) == 0 {
		// Keep a fault that says why the file cannot be read.
		p.faults = slices.DeleteFunc(slices.Clone(p.faults), func(f snapshot.Fault) bool { return f.Message == emptiedMessage })
	}
	return changed
}

// takeTextsOfMoved gives each draft of a moved object a text that can be saved. A field that no kind has makes that text invalid, so it is
// read as a draft after a restart too.
func takeTextsOfMoved(drafts []*draft, previousCopy []byte) {
	lackingText := map[objectID]*draft{}
	for _, d := range drafts {
		if d.wasServed && d.savedText.json == nil {
			lackingText[d.id] = d
		}
	}
	if len(lackingText) == 0 {
		return
	}
	for _, text := range parse("", previousCopy).texts {
		if d := lackingText[text.id]; d != nil {
			text.json = bytes.Replace(text.json, []byte("{"), []byte(`{"moved":true,`), 1)
			d.savedText = text
		}
	}
}
