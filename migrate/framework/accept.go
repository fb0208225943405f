package framework

import "headgate/migrate/report"

// causeIDs returns the two IDs that a finding can have in the report. Under its own object, the ID leaves out the object's name, so that
// one --accept covers the same annotation on many Ingresses. Under any other route, the ID names the object.
func (f *finding) causeIDs() (underOwnObject, elsewhere string) {
	cause := f.message + f.reviewedValue()
	return report.CauseID(f.at.object.Kind+" "+f.at.path, cause), report.CauseID(f.at.origin(), cause)
}

// reviewedValue returns the part of the input that a person judges before accepting a cause that closes routes. It is part of the ID,
// because two values can have the same message: one snippet with "if" only sets a header, and another one returns 403.
func (f *finding) reviewedValue() string {
	switch {
	case f.level != report.Closed, f.at.object.Kind == "Secret":
		return ""
	case f.at.path == "metadata.name": // the finding is about where the object comes from, such as a kustomization that does not build
		return ""
	case f.at.path == "": // the metadata and the status change without a change of the rules
		return report.Compact(f.at.Key("spec").value)
	}
	return report.Compact(f.at.value)
}

// noteIfAccepted turns a finding into a note if the person who migrates has accepted its cause. It then closes no route.
func (f *finding) noteIfAccepted() {
	if f.level != report.Closed && f.level != report.Different {
		return
	}
	own, elsewhere := f.causeIDs()
	for _, id := range []string{own, elsewhere} {
		if f.at.object.accepted.Has(id) {
			f.level = report.Alike
			f.acceptedAs = id
		}
	}
}

// accept applies to the findings that reading the input has made, and to all later ones.
func (in *Input) accept(causes report.Accepted) {
	in.accepted = causes
	for _, o := range in.objects {
		o.accepted = causes
		for _, f := range o.findings {
			f.noteIfAccepted()
		}
	}
}

// withCause completes the form of a finding that the report shows under an object.
func (f *finding) withCause(shown report.Finding, under *Object) report.Finding {
	switch {
	case f.acceptedAs != "":
		shown.Message = report.AcceptedMessage(f.acceptedAs, shown.Message)
	case f.at.object != nil && (f.level == report.Closed || f.level == report.Different):
		own, elsewhere := f.causeIDs()
		shown.Cause = elsewhere
		if f.at.object == under {
			shown.Cause = own
		}
	}
	return shown
}
