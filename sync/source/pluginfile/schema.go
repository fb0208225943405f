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

const onlyLiterals = "the schema is read without running the plugin; write it inline, using only tables, strings, numbers and booleans"

// readSchema converts the "schema" table in a Lua plugin's syntax tree, which declares the plugin's configuration fields. For example:
//
//	schema = { header = { type = "string", required = true } }
func readSchema(expr ast.Expr) (*snapshot.PluginField, *Error) {
	table, ok := expr.(*ast.TableExpr)
	if !ok {
		return nil, &Error{Line: expr.Line(), Message: onlyLiterals}
	}
	schema := &snapshot.PluginField{Type: "object", Fields: map[string]*snapshot.PluginField{}}
	for _, field := range table.Fields {
		name := keyOf(field)
		spec, err := readFieldSpec(field.Value)
		if name == "" || err != nil {
			err = cmp.Or(err, errors.New("write a name for the field"))
			return nil, &Error{Line: field.Value.Line(), Message: fmt.Sprintf("schema.%s: %v", name, err)}
		}
		schema.Fields[name] = spec
	}
	return schema, nil
}

// readFieldSpec goes through JSON, so that the decoder rejects unknown keys and wrong types.
func readFieldSpec(expr ast.Expr) (spec *snapshot.PluginField, err error) {
	value, ok := evalLiteral(expr)
	if !ok {
		return nil, errors.New(onlyLiterals)
	}
	text, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	err = decoder.Decode(&spec)
	if typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return nil, fmt.Errorf(`%s cannot be a %s; a field is like { type = "string", required = true }`,
			cmp.Or(typeErr.Field, "it"), typeErr.Value)
	} else if err != nil {
		return nil, fmt.Errorf("%s; write type, doc, required, default, enum, min, max, pattern, items or fields",
			strings.TrimPrefix(err.Error(), "json: "))
	}
	return spec, plugins.CheckField(spec)
}

func evalLiteral(expr ast.Expr) (value any, ok bool) {
	switch e := expr.(type) {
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
		value, _ := evalLiteral(e.Expr)
		n, ok := value.(float64)
		return -n, ok
	case *ast.TableExpr:
		return evalTable(e)
	}
	return nil, false
}

func evalTable(table *ast.TableExpr) (value any, ok bool) {
	var list []any
	entries := map[string]any{}
	for _, field := range table.Fields {
		element, isConstant := evalLiteral(field.Value)
		switch {
		case !isConstant:
			return nil, false
		case field.Key == nil:
			list = append(list, element)
		case keyOf(field) == "":
			return nil, false
		default:
			entries[keyOf(field)] = element
		}
	}
	if len(list) > 0 {
		return list, len(entries) == 0
	}
	return entries, true
}
