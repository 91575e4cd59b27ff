// Usage: http-load URL REQUESTS CONCURRENCY. Posts events to a handler as fast as it answers.
// BREW__HANDLER__TOKEN is the bearer token.
package main

import (
	"fmt"
	"log"
	"math/rand"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
)

func main() {
	requests, _ := strconv.Atoi(os.Args[2])
	concurrency, _ := strconv.Atoi(os.Args[3])
	client := http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: concurrency}}
	var workers sync.WaitGroup
	for range concurrency {
		workers.Go(func() {
			for sent := 0; sent < requests/concurrency; sent++ {
				request, _ := http.NewRequest("POST", os.Args[1], strings.NewReader(`{"id": "1", "customer": "c1"}`))
				request.Header.Set("ce-id", fmt.Sprintf("%08x-0000-4000-8000-%012x", rand.Uint32(), rand.Int63n(1<<48)))
				request.Header.Set("authorization", "Bearer "+os.Getenv("BREW__HANDLER__TOKEN"))
				response, err := client.Do(request)
				if err != nil || response.StatusCode != http.StatusOK {
					log.Fatal(response, err)
				}
				response.Body.Close()
			}
		})
	}
	workers.Wait()
}
