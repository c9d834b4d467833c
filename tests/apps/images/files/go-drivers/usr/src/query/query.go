// Prints the result of QUERY at URL. Argument: the driver.
package main

import (
	"database/sql"
	"fmt"
	"log"
	"os"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/lib/pq"
)

func main() {
	var name string
	db, err := sql.Open(os.Args[1], os.Getenv("URL"))
	if err == nil {
		err = db.QueryRow(os.Getenv("QUERY")).Scan(&name)
	}
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(name)
}
