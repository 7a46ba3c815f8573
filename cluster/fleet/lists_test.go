package fleet

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Two functions list their fields by hand, for speed. The tests in this file find the fields by reflection, so
// they cover a new one without a change.

// A variant is a copy of a value with one change.
type variant struct {
	change string
	value  reflect.Value
}

// smallNumbers covers each enumeration of the outlook, and the IDs of the chunkservers in these tests.
var smallNumbers = []int{-1, 0, 1, 2, 3, 4, 5, 6, 7}

// variantsOf returns the copies of base that differ from it in one number, flag, text or element.
func variantsOf(t *testing.T, base reflect.Value) (all []variant) {
	typ := base.Type()
	add := func(change string, value reflect.Value) {
		if !reflect.DeepEqual(value.Interface(), base.Interface()) {
			all = append(all, variant{change, value})
		}
	}
	switch {
	case base.CanInt(), base.CanUint(), base.CanFloat():
		for _, n := range smallNumbers {
			if n >= 0 || !base.CanUint() {
				add(fmt.Sprint("=", n), reflect.ValueOf(n).Convert(typ))
			}
		}
	case typ.Kind() == reflect.Bool:
		add(fmt.Sprint("=", !base.Bool()), reflect.ValueOf(!base.Bool()).Convert(typ))
	case typ.Kind() == reflect.String:
		add("=other", reflect.ValueOf("other").Convert(typ))
	case typ.Kind() == reflect.Slice:
		for _, element := range valuesOf(t, typ.Elem()) {
			add("[new]"+element.change, reflect.Append(base.Slice3(0, base.Len(), base.Len()), element.value))
		}
	case typ.Kind() == reflect.Map:
		for _, key := range valuesOf(t, typ.Key()) {
			for _, element := range elementVariants(t, base, key.value) {
				add(fmt.Sprintf("[%v]%s", key.value, element.change), withEntry(base, key.value, element.value))
			}
		}
	case typ.Kind() == reflect.Struct:
		for i := range typ.NumField() {
			if typ.Field(i).Type == reflect.TypeFor[placement]() { // the outlook's scratch space
				continue
			}
			for _, v := range variantsOf(t, field(clone(base), i)) {
				changed := clone(base)
				field(changed, i).Set(v.value)
				add("."+typ.Field(i).Name+v.change, changed)
			}
		}
	default:
		t.Fatalf("variantsOf cannot change a %v: add a case for it", typ)
	}
	return all
}

// valuesOf returns the zero value of a type, and its variants.
func valuesOf(t *testing.T, typ reflect.Type) []variant {
	zero := reflect.Zero(typ)
	return append(variantsOf(t, zero), variant{"=zero", zero})
}

// elementVariants returns the values that a key of a map could have instead of its present one.
func elementVariants(t *testing.T, m, key reflect.Value) []variant {
	if present := m.MapIndex(key); present.IsValid() {
		return variantsOf(t, present)
	}
	return valuesOf(t, m.Type().Elem())
}

// withEntry returns a copy of a map in which one key has another value.
func withEntry(m, key, value reflect.Value) reflect.Value {
	changed := reflect.MakeMap(m.Type())
	for k, v := range m.Seq2() {
		changed.SetMapIndex(k, v)
	}
	changed.SetMapIndex(key, value)
	return changed
}

// clone returns an addressable, shallow copy of v.
func clone(v reflect.Value) reflect.Value {
	copied := reflect.New(v.Type()).Elem()
	copied.Set(v)
	return copied
}

// field returns a field of an addressable struct, which can be read and set even if it is unexported.
func field(v reflect.Value, i int) reflect.Value {
	return reflect.NewAt(v.Field(i).Type(), v.Field(i).Addr().UnsafePointer()).Elem()
}

// The leader decides only after a change. If equal missed a field, the outlook would keep its old value.
func TestEqualComparesEveryField(t *testing.T) {
	t.Parallel()
	var zero serverStatus
	for _, v := range variantsOf(t, reflect.ValueOf(zero)) {
		changed := v.value.Interface().(serverStatus)
		if zero.equal(&changed) || changed.equal(&zero) {
			t.Errorf("equal misses the change %s", v.change)
		}
		if same := changed; !changed.equal(&same) {
			t.Errorf("after the change %s, a status differs from itself", v.change)
		}
	}
}

// faultFree is a shortcut. If it holds after any one change of a healthy copyset, failover must have nothing to do.
func TestFaultFreeKnowsEveryFault(t *testing.T) {
	t.Parallel()
	config := testConfig("iii")
	healthy := outlook{copies: copies, chunkservers: seen("ppp"), reports: map[chunk.CopysetID]wire.Report{0: {Epoch: config.Epoch}}}
	if !healthy.faultFree(config) {
		t.Fatal("the healthy copyset has a fault")
	}
	check := func(change string, o outlook, config chunk.Copyset) {
		if !o.faultFree(config) {
			return
		}
		r := (&placement{outlook: &o}).roster(config)
		if next, v := r.failover(); v != steady {
			t.Errorf("faultFree misses the change %s, after which failover returns %v with the verdict %d", change, next, v)
		}
	}
	for _, v := range variantsOf(t, reflect.ValueOf(healthy)) {
		if o := v.value.Interface().(outlook); len(o.hung) == 0 { // a hung replica is always reported as lagging too
			check("outlook"+v.change, o, config)
		}
	}
	for i, m := range config.Members {
		for _, v := range variantsOf(t, reflect.ValueOf(m)) {
			other := v.value.Interface().(chunk.Member)
			if other.Chunkserver != m.Chunkserver || other.Current { // only a member that is not in sync can be current
				continue
			}
			changed := config
			changed.Members = slices.Clone(config.Members)
			changed.Members[i] = other
			check(fmt.Sprintf("Members[%d]%s", i, v.change), healthy, changed)
		}
	}
}
