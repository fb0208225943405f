package pluginfile

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/yuin/gopher-lua/ast"

	"headgate/gateway/filter/plugins"
	"headgate/gateway/snapshot"
)

const onlyLiterals = "the schema is read without running the plugin; write it in place, of tables, strings, numbers and booleans only"

// readSchema converts the "schema" table in a Lua plugin's syntax tree, which declares the plugin's configuration fields. For example:
//
//	schema = { header = { type = "string", required = true } }
func readSchema(written ast.Expr) (*snapshot.PluginField, *Error) {
	table, is := written.(*ast.TableExpr)
	if !is {
		return nil, &Error{Line: written.Line(), Message: onlyLiterals}
	}
	schema := &snapshot.PluginField{Type: "object", Fields: map[string]*snapshot.PluginField{}}
	for _, field := range table.Fields {
		name := keyOf(field)
		f, err := readDescription(field.Value)
		if name == "" || err != nil {
			err = cmp.Or(err, errors.New("write a name for the field"))
			return nil, &Error{Line: field.Value.Line(), Message: fmt.Sprintf("schema.%s: %v", name, err)}
		}
		schema.Fields[name] = f
	}
	return schema, nil
}

// readFieldSpec converts the declaration of one field. It goes through JSON, so that the decoder rejects unknown keys and wrong types.
func readDescription(written ast.Expr) (f *snapshot.PluginField, err error) {
	value, is := literal(written)
	if !is {
		return nil, errors.New(onlyLiterals)
	}
	text, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	err = decoder.Decode(&f)
	if wrong, is := errors.AsType[*json.UnmarshalTypeError](err); is {
		return nil, fmt.Errorf(`%s cannot be a %s; a field is like { type = "string", required = true }`, cmp.Or(wrong.Field, "it"), wrong.Value)
	} else if err != nil {
		return nil, fmt.Errorf("%s; write type, doc, required, default, enum, min, max, pattern, items or fields", strings.TrimPrefix(err.Error(), "json: "))
	}
	return f, plugins.CheckField(f)
}

// evalLiteral converts a Lua constant into a Go value that encoding/json can marshal. ok is false for any other expression.
func literal(written ast.Expr) (value any, is bool) {
	switch e := written.(type) {
	case *ast.TrueExpr:
		return true, true
	case *ast.FalseExpr:
		return false, true
	case *ast.StringExpr:
		return e.Value, true
	case *ast.NumberExpr:
		text := e.Value
		if strings.ContainsAny(text, "xX") { // ParseFloat accepts a hexadecimal number only with an exponent.
			text += "p0"
		}
		n, err := strconv.ParseFloat(text, 64)
		return n, err == nil
	case *ast.UnaryMinusOpExpr:
		value, _ := literal(e.Expr)
		n, is := value.(float64)
		return -n, is
	case *ast.TableExpr:
		return literalTable(e)
	}
	return nil, false
}

// evalTable converts a table into a slice or a map; an empty table becomes a map. It rejects a mix of list items and keys.
func literalTable(table *ast.TableExpr) (value any, is bool) {
	var list []any
	entries := map[string]any{}
	for _, field := range table.Fields {
		switch value, is := literal(field.Value); {
		case !is, field.Key != nil && keyOf(field) == "":
			return nil, false
		case field.Key == nil:
			list = append(list, value)
		default:
			entries[keyOf(field)] = value
		}
	}
	if len(list) > 0 {
		return list, len(entries) == 0
	}
	return entries, true
}
