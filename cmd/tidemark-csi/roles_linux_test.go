//go:build medium || long

package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"

	"tidemark/internal/harness/sitetest"
)

// roleVariable makes the test's program run as tidemark-csi, or as csi-sanity.
const roleVariable = "TIDEMARK_TEST_CSI_ROLE"

const mib = 1 << 20

// .ci/boot sets these flags in a host that has the kernel's NBD client, but no compiler.
var (
	tidemark     = flag.String("tidemark", "", "the path of that program; by default TestMain builds it")
	deviceDriver = flag.String("device-driver", "fuse", "the driver of the block devices")
)

func TestMain(m *testing.M) {
	switch os.Getenv(roleVariable) {
	case "driver":
		main()
		return
	case "sanity":
		runSanity(os.Args[1], os.Args[2], os.Args[3], os.Args[4])
		return
	}
	sitetest.HideMounts()
	os.Exit(sitetest.WithoutContexts(func() int {
		folder, err := os.MkdirTemp("", "tidemark-csi-")
		defer os.RemoveAll(folder)
		if flag.Parse(); err == nil && *tidemark == "" {
			*tidemark = filepath.Join(folder, "tidemark")
			err = errors.Join(sitetest.SetParallelism(2), sitetest.Build(*tidemark))
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "build tidemark:", err)
			return 1
		}
		return m.Run()
	}))
}

// runSanity needs a process of its own, because the suite runs only once, and refuses go test's -count and -parallel.
func runSanity(accessType, node, controller, folder string) {
	cfg := sanity.NewTestConfig()
	cfg.Address, cfg.ControllerAddress, cfg.StagingPath, cfg.TargetPath = "unix:"+node, "unix:"+controller, folder+"/staging", folder+"/pod"
	cfg.TestVolumeAccessType, cfg.TestVolumeSize, cfg.TestVolumeExpandSize = accessType, 32*mib, 64*mib
	sanity.Test(exitOnFailure{}, cfg)
}

type exitOnFailure struct{}

func (exitOnFailure) Fail() { os.Exit(1) }
