//go:build medium || long

package releases_test

import (
	"testing"

	"tidemark/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
