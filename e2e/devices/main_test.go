//go:build medium || long

package devices_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
)

func TestMain(m *testing.M) {
	sitetest.HideMounts()
	harness.Main(m)
}
