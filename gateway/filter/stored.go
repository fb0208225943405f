package filter

import "reflect"

// This file keeps a large access check from being pushed to the proxy many times. A large check is pushed only once, and the routes get
// references to it, which lua/headgate/route/stored_checks.lua resolves. The filters do not notice this, in Go or in Lua.
//
// Each kind of check has its own struct type, so this file works by reflection. All these structs have a slice named List, and each entry
// of it embeds Origin, which identifies the entry's policy.

// maxCopiedBytes is the size up to which a check is copied into each route. Ordinary checks are smaller, and so need no lookup.
const maxCopiedBytes = 2048

// StoredPrefix begins the names under which the large checks of a kind are pushed.
func StoredPrefix(kind string) string { return "check-" + kind + "-" }

// StoreIfLarge pushes a policy's resolved check separately if it is large. It returns the filter that the policy's routes should use.
func StoreIfLarge(w World, check Filter) Filter {
	if !IsPolicyCheck(check) {
		return check
	}
	body := Encode(check)
	if len(body) <= maxCopiedBytes {
		return check
	}
	name := StoredPrefix(check.Kind()) + Hash(body)
	w.Share(name, func() any { return check })
	return withOrigins(check, func(o *Origin) { o.Stored = name })
}

// Inlined undoes StoreIfLarge, so that a route can be described or pushed on its own.
func Inlined(f Filter) Filter {
	return withOrigins(f, func(o *Origin) { o.Stored = "" })
}

// HasStored reports whether a filter is pushed with references.
func HasStored(f any) bool {
	list := entriesOf(reflect.ValueOf(f))
	if !list.IsValid() {
		return false
	}
	for i := range list.Len() {
		if storedName(list.Index(i)) != "" {
			return true
		}
	}
	return false
}

// WithOwner returns a check whose entries say who has attached their policy, for example the Gateway.
func WithOwner(check Filter, owner Owner) Filter {
	return withOrigins(check, func(o *Origin) { o.Owner = owner })
}

type policyEntry interface{ editOrigin() *Origin }

func (o *Origin) editOrigin() *Origin { return o }

func entriesOf(f reflect.Value) reflect.Value {
	if f.Kind() != reflect.Struct {
		return reflect.Value{}
	}
	list := f.FieldByName("List")
	if list.Kind() != reflect.Slice {
		return reflect.Value{}
	}
	entryPointer := reflect.PointerTo(list.Type().Elem())
	if !entryPointer.Implements(reflect.TypeFor[policyEntry]()) {
		return reflect.Value{}
	}
	return list
}

// IsPolicyCheck reports whether a filter is a policy's check: a struct with a field List, whose entries embed Origin.
func IsPolicyCheck(f Filter) bool { return entriesOf(reflect.ValueOf(f)).IsValid() }

func withOrigins(f Filter, edit func(*Origin)) Filter {
	if !IsPolicyCheck(f) {
		return f
	}
	// Make an addressable copy of the struct, because a value inside an interface cannot be modified.
	edited := reflect.New(reflect.TypeOf(f)).Elem()
	edited.Set(reflect.ValueOf(f))
	list := entriesOf(edited)
	list.Set(reflect.AppendSlice(reflect.Zero(list.Type()), list)) // copy the slice, so that the original stays unchanged
	for i := range list.Len() {
		entry := list.Index(i).Addr().Interface().(policyEntry)
		edit(entry.editOrigin())
	}
	return edited.Interface().(Filter)
}

func storedName(v reflect.Value) string {
	if v.CanAddr() && v.CanInterface() { // editOrigin needs a pointer. An entry always has an address, because it is in a slice.
		if entry, ok := v.Addr().Interface().(policyEntry); ok {
			return entry.editOrigin().Stored
		}
	}
	return ""
}
