// Prints each JSON file as one line of JSON with the settings that ASP.NET reads from it. The
// variables that start with PARSE_ override it, without that prefix.

using System;
using System.Collections.Generic;
using System.Text.Json;
using Microsoft.Extensions.Configuration;

foreach (var path in args)
{
    var configuration = new ConfigurationBuilder().AddJsonFile(path).AddEnvironmentVariables("PARSE_").Build();
    var settings = new SortedDictionary<string, string>(StringComparer.Ordinal);
    foreach (var (name, value) in configuration.AsEnumerable())
    {
        settings[name] = value;
    }
    Console.WriteLine(JsonSerializer.Serialize(settings));
}
