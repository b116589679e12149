package integration_test

import (
	"os"
	"testing"

	"tidemark/internal/harness/sitetest"
)

func TestMain(m *testing.M) {
	if err := sitetest.SetParallelism(3); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}
