package luastate

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"strconv"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/redact"
)

// Redacted writes the state for comparisons: an object by pointer, indented. Keys are their SHA-256, and whatever else harmless.go does
// not mark is a redact.Digest. Equal states give equal bytes. Short secrets can be guessed from it: people get Concealed.
func Redacted(s State) []byte {
	return indented(s, func(o *Object) Object {
		return Object{Pointer: o.Pointer, Hash: o.Hash, Body: RedactedBody(o.Pointer, o.Body)}
	})
}

// Concealed writes the state for people. It is Redacted with what hide gives in the place of each digest, and of each hash of a body
// that has one. The bodies may be redacted already.
func Concealed(s State, hide redact.Hider) []byte {
	unnamed := 0
	return indented(s, func(o *Object) Object {
		shown := Object{Pointer: ConcealedPointer(o.Pointer, hide), Hash: o.Hash}
		if shown.Pointer != o.Pointer && strings.HasSuffix(shown.Pointer, redact.Mark) {
			unnamed++
			shown.Pointer += "-" + strconv.Itoa(unnamed)
		}
		if o.Keep {
			return shown
		}
		r := redactor{hidesPages: true, hide: func(secret string) string {
			shown.Hash = hide(o.Hash)
			return hide(redact.Digest(secret))
		}}
		shown.Body = r.body(o.Pointer, o.Body)
		return shown
	})
}

// ConcealedPointer hides the name of an object that is named by the hash of secrets.
func ConcealedPointer(pointer string, hide redact.Hider) string {
	if shared := sharedAt(pointer); shared != nil && !shared.ShowName {
		return sharedPointer + shared.Prefix + hide(redact.Digest(strings.TrimPrefix(pointer, sharedPointer))) // as routes name it
	}
	if hash, is := strings.CutPrefix(pointer, pagePointer); is {
		return pagePointer + hide(redact.Digest(hash))
	}
	return pointer
}

// RedactedBody is one body as Redacted shows it. A body that is redacted already stays as it is.
func RedactedBody(pointer string, body []byte) []byte {
	if body == nil {
		return nil
	}
	r := redactor{hide: redact.Digest}
	return r.body(pointer, body)
}

func indented(s State, show func(*Object) Object) []byte {
	var j jsonWriter
	j.object(func() {
		for _, o := range s.Objects() {
			shown := show(o)
			j.field(shown.Pointer).object(func() {
				if o.Keep {
					j.yes("keep")
					return
				}
				j.field("hash").text(shown.Hash)
				j.field("body")
				j.buf = append(j.buf, shown.Body...)
			})
		}
	})
	var out bytes.Buffer
	if err := json.Indent(&out, j.buf, "", "  "); err != nil {
		// Bodies are written by this package; anything else in a State is a programmer's fault.
		panic("luastate: a body is not JSON: " + err.Error())
	}
	out.WriteByte('\n')
	return out.Bytes()
}

// redactor copies a body, value by value. What is shown keeps its order and its bytes, even those that are not UTF-8.
type redactor struct {
	jsonWriter
	hide       redact.Hider
	hidesPages bool
}

// mark writes a value of compact JSON as it may be shown.
type (
	mark  func(r *redactor, value []byte)
	marks map[string]mark
)

func (r *redactor) body(pointer string, body []byte) []byte {
	var compact bytes.Buffer
	if json.Compact(&compact, body) != nil {
		r.text(redact.Mark)
	} else {
		markOf(pointer)(r, compact.Bytes())
	}
	return r.buf
}

// split gives the elements of an array, or the names and values of an object in turn.
func split(value []byte) [][]byte {
	var parts [][]byte
	start := 1
	depth := 0
	inText := false
	for i := 1; i < len(value)-1; i++ {
		switch c := value[i]; {
		case c == '\\':
			i++
		case c == '"':
			inText = !inText
		case inText:
		case c == '[' || c == '{':
			depth++
		case c == ']' || c == '}':
			depth--
		case depth == 0 && (c == ',' || c == ':'):
			parts = append(parts, value[start:i])
			start = i + 1
		}
	}
	if start < len(value)-1 {
		parts = append(parts, value[start:len(value)-1])
	}
	return parts
}

func textOf(value []byte) (text string) {
	_ = json.Unmarshal(value, &text) // what is not a text counts as an empty one
	return text
}

// walk writes a value, or each element of arrays: texts as show gives them, and the fields of objects by their marks.
func (r *redactor) walk(value []byte, show func(string) string, markOfField func(name string) mark) {
	switch value[0] {
	case '[':
		elements := split(value)
		r.array(len(elements), func(i int) { r.walk(elements[i], show, markOfField) })
	case '{':
		r.object(func() {
			for parts := split(value); len(parts) > 0; parts = parts[2:] {
				if r.buf[len(r.buf)-1] != '{' {
					r.buf = append(r.buf, ',')
				}
				r.buf = append(append(r.buf, parts[0]...), ':')
				markOfField(string(parts[0][1:len(parts[0])-1]))(r, parts[1])
			}
		})
	default:
		if show != nil && value[0] == '"' && len(value) > len(`""`) {
			if text := textOf(value); show(text) != text {
				r.text(show(text))
				return
			}
		}
		r.buf = append(r.buf, value...)
	}
}

func noField(string) mark { return unmarked }

// unmarked hides every text.
func unmarked(r *redactor, value []byte) { r.walk(value, r.hide, noField) }

// harmless shows a text, or arrays of them. The fields of an object need marks of their own.
func harmless(r *redactor, value []byte) { r.walk(value, nil, noField) }

// harmlessValues is for an object whose names are data.
func harmlessValues(r *redactor, value []byte) {
	r.walk(value, r.hide, func(string) mark { return harmless })
}

// object marks the fields of an object, or of each in an array. The names of the harmless ones have spaces between them.
func object(harmlessNames string, others marks) mark {
	all := marks{}
	for name := range strings.FieldsSeq(harmlessNames) {
		all[name] = harmless
	}
	maps.Copy(all, others)
	markOfField := func(name string) mark {
		if m, marked := all[name]; marked {
			return m
		}
		return unmarked
	}
	return func(r *redactor, value []byte) { r.walk(value, r.hide, markOfField) }
}

// whole hides even the names and numbers in a value.
func whole(r *redactor, value []byte) {
	r.text(r.hide(cmp.Or(textOf(value), string(value))))
}

func urls(r *redactor, value []byte)        { r.walk(value, r.hide.URL, noField) }
func headerLines(r *redactor, value []byte) { r.walk(value, r.hide.Header, noField) }

// values is for what is compared with a header, or made of headers.
func values(r *redactor, value []byte) {
	r.walk(value, func(text string) string { return r.hide.Value("", text) }, noField)
}

// randomKey is for a secret that is too long to be guessed from its hash.
func randomKey(r *redactor, value []byte) {
	r.walk(value, func(key string) string {
		if strings.HasPrefix(key, filter.HashPrefix) {
			return key
		}
		sum := sha256.Sum256([]byte(key))
		return filter.HashPrefix + hex.EncodeToString(sum[:])
	}, noField)
}

// pageNames are hashes of bodies, by which Describe finds them.
func pageNames(r *redactor, value []byte) {
	if r.hidesPages {
		unmarked(r, value)
	} else {
		harmless(r, value)
	}
}

// namedValues marks a list of arrays that have the name of a header or parameter at one index, and its value from another one on.
func namedValues(name, firstValue int) mark {
	return func(r *redactor, list []byte) {
		r.eachElement(list, func(_ int, row []byte) {
			var of string
			r.eachElement(row, func(i int, element []byte) {
				if i == name {
					of = textOf(element)
				}
				if i < firstValue {
					harmless(r, element)
				} else {
					r.walk(element, func(text string) string { return r.hide.Value(of, text) }, noField)
				}
			})
		})
	}
}

// rewriteParts marks the literals and group numbers of a target. Behind a group, its query goes on in the next literal.
func rewriteParts(r *redactor, parts []byte) {
	inQuery := false
	r.eachElement(parts, func(_ int, part []byte) {
		show := r.hide.URL
		if inQuery {
			show = func(text string) string { return r.hide.URL("?" + text)[1:] }
		}
		r.walk(part, show, noField)
		inQuery = inQuery || bytes.Contains(part, []byte("?"))
	})
}

// hashParts marks the kinds and names of what is hashed. Of literal text, only separators are shown.
func hashParts(r *redactor, parts []byte) {
	r.eachElement(parts, func(_ int, part []byte) {
		var kind model.HashKind
		r.eachElement(part, func(i int, element []byte) {
			if i == 0 {
				kind = model.HashKind(textOf(element))
			}
			if i > 0 && kind == model.HashLiteral && strings.Trim(textOf(element), "-_:/|,. ") != "" {
				unmarked(r, element)
			} else {
				harmless(r, element)
			}
		})
	})
}

// eachElement has write write the elements of an array. Any other value is not what its mark expects.
func (r *redactor) eachElement(value []byte, write func(i int, element []byte)) {
	if value[0] != '[' {
		unmarked(r, value)
		return
	}
	elements := split(value)
	r.array(len(elements), func(i int) { write(i, elements[i]) })
}
