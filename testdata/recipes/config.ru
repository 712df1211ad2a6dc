greeting = ENV.fetch("GREETING")
File.write("seen", "#{greeting}\n", mode: "a")
raise "invalid GREETING" if greeting == "bad"

run ->(_request) { [200, {}, [greeting]] }
