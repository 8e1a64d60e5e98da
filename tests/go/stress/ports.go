package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
)

// The range and the lock file are those of tests/support/ports.py, so that this test can run beside those in Python, and
// beside itself. A port is reserved by a lock on one byte of the file.
const (
	firstPort = 28_000
	portCount = 4_000
)

var ports struct {
	sync.Mutex
	lockFile *os.File
	// The system would grant this process a lock that it has already.
	isReserved [portCount]bool
}

// reservePort returns a free port on loopback that no other test gets until releasePort.
func reservePort() (int, error) {
	ports.Lock()
	defer ports.Unlock()

	if ports.lockFile == nil {
		file, err := openPortLockFile()
		if err != nil {
			return 0, err
		}
		ports.lockFile = file
	}

	for _, offset := range rand.Perm(portCount) {
		port := firstPort + offset
		if ports.isReserved[offset] || setPortLock(port, syscall.F_WRLCK) != nil {
			continue
		}

		// A port that another program listens on stays locked, so that no test tries it again.
		ports.isReserved[offset] = true
		if listener, err := net.Listen("tcp", loopback(port)); err == nil {
			return port, listener.Close()
		}
	}
	return 0, errors.New("no port is free")
}

func releasePort(port int) {
	ports.Lock()
	defer ports.Unlock()

	if setPortLock(port, syscall.F_UNLCK) == nil {
		ports.isReserved[port-firstPort] = false
	}
}

func setPortLock(port int, kind int16) error {
	lock := syscall.Flock_t{Type: kind, Start: int64(port), Len: 1}
	return syscall.FcntlFlock(ports.lockFile.Fd(), syscall.F_SETLK, &lock)
}

func openPortLockFile() (*os.File, error) {
	cache := os.Getenv("XDG_CACHE_HOME")
	if cache == "" {
		cache = filepath.Join(os.Getenv("HOME"), ".cache")
	}

	directory := filepath.Join(cache, "mainstay")
	if err := os.MkdirAll(directory, 0o755); err != nil {
		return nil, err
	}
	return os.OpenFile(filepath.Join(directory, "ports.lock"), os.O_RDWR|os.O_CREATE, 0o666)
}

func loopback(port int) string {
	return fmt.Sprint("127.0.0.1:", port)
}
