package manifests

// Lines finds the fields of the objects of one text.
type Lines struct {
	byLine map[int]document // by the line in the Origin of its object
}

// LinesOf indexes a text. What does not parse is left out.
func LinesOf(name string, content []byte) Lines {
	l := Lines{map[int]document{}}
	list, _ := documents(name, content) // Parse reports the error
	for _, d := range list {
		l.byLine[d.line] = d
		if items := child(d.node, "items"); items != nil {
			for i := range items.Content {
				item := d.item(i, nil)
				l.byLine[item.line] = item
			}
		}
	}
	return l
}

// Of gives the line of a field of the object that begins in line first, or of its nearest ancestor that is written.
func (l Lines) Of(first int, field string) int {
	if d, found := l.byLine[first]; found {
		return d.lineOf(field)
	}
	return first
}
