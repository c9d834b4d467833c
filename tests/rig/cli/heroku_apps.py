"""A shop in Rails and one in Laravel, as they run at Heroku, on the packages of Debian 13.

`POST /orders/NAME` queues a job, which bills the order and writes its receipt among the uploads.
"""

import shutil
import subprocess
import tempfile
from pathlib import Path

from apps.images.bases import FRAMEWORKS
from apps.images.layers import build, unpack

from rig.cli.source_apps import write_app

_APP_JSON = '{"addons": ["heroku-postgresql"]}'
_RAILS_NEW = (
    "cd / && rails new shop --minimal --no-skip-active-job --database={database} --skip-bundle --skip-git --skip-docker"
    " --skip-asset-pipeline --skip-test --skip-rubocop --skip-brakeman --skip-ci && cd shop"
    " && printf 'gem \"%s\"\\n' rails puma {gems} >Gemfile && bundle lock --local"
)
_RAILS = {
    "Dockerfile": """\
FROM frameworks:13
WORKDIR /rails
COPY --chown=1000:1000 . .
RUN mkdir -p storage tmp log && chown 1000:1000 . storage tmp log
USER 1000:1000
ENTRYPOINT ["/rails/bin/docker-entrypoint"]
EXPOSE 3000
CMD ["bin/rails", "server", "-b", "0.0.0.0"]
""",
    "bin/docker-entrypoint": '#!/bin/bash -e\nexec "${@}"\n',
    "Procfile": "web: bin/rails server -p $PORT\nworker: bundle exec sidekiq -c 2\n",
    "app.json": _APP_JSON,
    "config/storage.yml": 'local:\n  service: Disk\n  root: <%= Rails.root.join("storage") %>\n',
    "config/database.yml": "production:\n  adapter: postgresql\n",
    "config/initializers/jobs.rb": "Rails.application.config.active_job.queue_adapter = :sidekiq\n",
    "config/routes.rb": """\
Rails.application.routes.draw do
  answer = ->(text) { [200, {}, [text]] }
  root to: ->(_) { answer.(Rails.application.secret_key_base) }
  post "/orders/:name", to: ->(env) { answer.(BillJob.perform_later(env["PATH_INFO"].split("/").last).job_id) }
  bills = -> { ActiveRecord::Base.connection.select_values("select name from bills") }
  get "/bills", to: ->(_) { answer.(bills.().sort.join(",")) }
  get "/receipts", to: ->(_) { answer.(Dir.glob("*", base: Rails.root.join("storage")).sort.join(",")) }
end
""",
    "app/jobs/bill_job.rb": """\
class BillJob < ActiveJob::Base
  def perform(name)
    Rails.root.join("storage", name).write("billed")
    ActiveRecord::Base.connection.exec_insert("insert into bills (name) values ($1)", "bill", [name])
  end
end
""",
    "db/migrate/20240101000000_create_bills.rb": """\
class CreateBills < ActiveRecord::Migration[7.2]
  def change = create_table(:bills, id: false, if_not_exists: true) { |table| table.text :name }
end
""",
}
_LARAVEL = {
    "Dockerfile": """\
FROM frameworks:13
WORKDIR /var/www/html
COPY --chown=www-data . .
USER www-data
EXPOSE 8080
ENTRYPOINT ["php", "-S", "0.0.0.0:8080", "public/index.php"]
""",
    "Procfile": "web: heroku-php-apache2 public/\nworker: php artisan queue:work --sleep=1\n",
    "app.json": _APP_JSON,
    "composer.json": '{"require": {"laravel/framework": "^10.0"}, "autoload": {"psr-4": {"App\\\\": "app/"}}}',
    ".env.example": "APP_KEY=\nDB_CONNECTION=mysql\n",
    **dict.fromkeys(("storage/app/.keep", "storage/framework/cache/.keep", "bootstrap/cache/.keep"), ""),
    "artisan": """\
<?php
$kernel = (require __DIR__."/bootstrap/app.php")->make(Illuminate\\Contracts\\Console\\Kernel::class);
$output = new Symfony\\Component\\Console\\Output\\ConsoleOutput;
exit($kernel->handle(new Symfony\\Component\\Console\\Input\\ArgvInput, $output));
""",
    "public/index.php": """\
<?php
$kernel = (require __DIR__."/../bootstrap/app.php")->make(Illuminate\\Contracts\\Http\\Kernel::class);
$kernel->handle(Illuminate\\Http\\Request::capture())->send();
""",
    "bootstrap/app.php": """\
<?php
require "Illuminate/autoload.php";
require __DIR__."/../app/Shop.php";
$app = new Illuminate\\Foundation\\Application(dirname(__DIR__));
$app->singleton(Illuminate\\Contracts\\Http\\Kernel::class, Illuminate\\Foundation\\Http\\Kernel::class);
$app->singleton(Illuminate\\Contracts\\Console\\Kernel::class, App\\Console::class);
$app->singleton(Illuminate\\Contracts\\Debug\\ExceptionHandler::class,
    Illuminate\\Foundation\\Exceptions\\Handler::class);
return $app;
""",
    "app/Shop.php": """\
<?php
namespace App;
use Illuminate\\Support\\Facades\\{Crypt, DB, Route};

class Bill implements \\Illuminate\\Contracts\\Queue\\ShouldQueue {
    public function __construct(public string $name) {}
    public function handle() {
        file_put_contents(storage_path("app/$this->name"), "billed");
        DB::table("bills")->insert(["name" => $this->name]);
    }
}
class Console extends \\Illuminate\\Foundation\\Console\\Kernel {
    protected function schedule($schedule) {
        $schedule->call(fn () => touch(storage_path("app/.scheduled")))->everyMinute();
    }
}
class Routes extends \\Illuminate\\Support\\ServiceProvider {
    public function boot() {
        Route::get("/", fn () => Crypt::decrypt(Crypt::encrypt(config("app.key"))));
        Route::get("/script", fn () => "document.title = 'ran'");
        Route::get("/page", fn () => '<script src="'.asset("script").'"></script>');
        Route::post("/orders/{name}", function ($name) { dispatch(new Bill($name)); });
        Route::get("/bills", fn () => DB::table("bills")->orderBy("name")->pluck("name")->join(","));
        Route::get("/receipts", fn () => implode(",", array_map("basename", glob(storage_path("app/*")))));
    }
}
""",
    "config/app.php": """\
<?php return ["env" => env("APP_ENV"), "key" => env("APP_KEY"), "cipher" => "AES-256-CBC", "locale" => "en",
    "url" => env("APP_URL"), "asset_url" => env("ASSET_URL"),
    "providers" => Illuminate\\Support\\ServiceProvider::defaultProviders()->merge([App\\Routes::class])->toArray()];
""",
    "config/database.php": """\
<?php return ["default" => env("DB_CONNECTION"), "migrations" => "migrations",
    "connections" => ["pgsql" => ["driver" => "pgsql", "url" => env("DATABASE_URL"), "prefix" => ""]]];
""",
    "config/queue.php": """\
<?php return ["default" => env("QUEUE_CONNECTION", "sync"), "failed" => ["driver" => "null"], "connections" => [
    "sync" => ["driver" => "sync"], "database" => ["driver" => "database", "table" => "jobs", "queue" => "default"]]];
""",
    "config/cache.php": '<?php return ["default" => "array", "stores" => ["array" => ["driver" => "array"]]];\n',
    "config/view.php": '<?php return ["paths" => [], "compiled" => sys_get_temp_dir()];\n',
    "config/logging.php": """\
<?php return ["default" => env("LOG_CHANNEL"), "channels" => ["stderr" => ["driver" => "errorlog"]]];
""",
    "database/migrations/2024_01_01_000000_create_tables.php": """\
<?php return new class extends Illuminate\\Database\\Migrations\\Migration {
    public function up() {
        Illuminate\\Support\\Facades\\DB::unprepared("create table if not exists bills (name text);
            create table if not exists jobs (id serial, queue text, payload text, attempts int, reserved_at int,
                                             available_at int, created_at int)");
    }
};
""",
}


def write_rails(folder: Path) -> Path:
    """Write the project, on top of what `rails new` writes."""
    write_new_rails(folder, "postgresql", "pg sidekiq")
    return write_app(folder, _RAILS)


def write_new_rails(folder: Path, database: str, gems: str) -> Path:
    """Write what `rails new` writes, with a Dockerfile and only these further gems."""
    with tempfile.TemporaryDirectory(prefix="zlayer-rails-", dir="/var/tmp") as root:
        unpack(build(FRAMEWORKS), Path(root))
        script = 'mount --rbind /dev "$0/dev" && exec chroot "$0" sh -c "$1"'
        argv = [
            "unshare",
            "--mount",
            "--net",
            "sh",
            "-c",
            script,
            root,
            _RAILS_NEW.format(database=database, gems=gems),
        ]
        subprocess.run(argv, check=True, timeout=300, env={"PATH": "/usr/sbin:/usr/bin", "LANG": "C.UTF-8"})
        shutil.copytree(f"{root}/shop", folder)
    write_app(folder, {name: _RAILS[name] for name in ("Dockerfile", "bin/docker-entrypoint")})
    (folder / "bin/docker-entrypoint").chmod(0o755)
    return folder


def write_laravel(folder: Path) -> Path:
    """Write the project. Debian has the framework, but no skeleton."""
    return write_app(folder, _LARAVEL)
