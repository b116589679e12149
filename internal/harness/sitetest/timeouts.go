package sitetest

import (
	"os"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"
)

// Distant is a timeout that no test reaches, however busy the machine is.
const Distant = time.Hour

// testChoices has the choices of each running top-level test, by its name. A test states them in one line, and
// the helpers that start its services, in subtests too, need no parameter for them.
var testChoices sync.Map //nolint:gochecknoglobals // see above

// production is the choice of [ProductionTimeouts]. That of [SetTimeouts] is its function.
type production struct{}

// Timeouts returns the timeouts with which a test starts a service. They are [Distant], except for those that the
// service needs to make progress (tagged expires:"normally") and those that the test has set. Benchmarks and
// measurements keep the defaults.
func Timeouts[T any](t testing.TB, defaults T) T {
	if measures(t) {
		return withChoices(t, defaults, defaults)
	}
	distant := defaults
	postpone(reflect.ValueOf(&distant).Elem())
	return withChoices(t, distant, defaults)
}

// measures reports whether t is a benchmark, or measurements are requested.
func measures(t testing.TB) bool {
	_, benchmark := t.(*testing.B)
	return benchmark || os.Getenv(NumbersVariable) != ""
}

func postpone(timeouts reflect.Value) {
	for field, value := range timeouts.Fields() {
		if value.Kind() == reflect.Struct {
			postpone(value)
		} else if field.Tag.Get("expires") != "normally" {
			value.SetInt(int64(Distant))
		}
	}
}

func withChoices[T any](t testing.TB, timeouts, defaults T) T {
	for _, choice := range choicesOf(t) {
		switch choice := choice.(type) {
		case production:
			timeouts = defaults
		case func(*T):
			choice(&timeouts)
		}
	}
	return timeouts
}

// SetTimeouts changes the timeouts of each service of one kind that a top-level test starts afterwards.
func SetTimeouts[T any](t testing.TB, change func(*T)) { choose(t, change) }

// ProductionTimeouts makes a top-level test start its services with their defaults. It is for a test of a default, or
// of random faults, which can need any timeout.
func ProductionTimeouts(t testing.TB) { choose(t, production{}) }

func choose(t testing.TB, choice any) {
	if strings.Contains(t.Name(), "/") {
		t.Fatal("only a top-level test chooses timeouts and disks: its subtests share them")
	}
	testChoices.Store(t.Name(), append(choicesOf(t), choice))
	t.Cleanup(func() { testChoices.Delete(t.Name()) })
}

func choicesOf(t testing.TB) []any {
	test, _, _ := strings.Cut(t.Name(), "/")
	stored, _ := testChoices.Load(test)
	choices, _ := stored.([]any)
	return choices
}
