# Prints the result of QUERY at URL.
require "active_record"

ActiveRecord::Base.establish_connection(ENV["URL"])
puts ActiveRecord::Base.connection.select_value(ENV["QUERY"])
