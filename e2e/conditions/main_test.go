//go:build medium || long

package conditions_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/alerting"
	"tidemark/internal/harness/sitetest/tier"
)

func TestMain(m *testing.M) {
	if tier.LongRun() {
		_ = alerting.Build() // before any site runs; a test that needs the engine reports the error
	}
	harness.Main(m)
}
